name: shop
services:
  web:
    image: busybox
    command: sh -c 'test -e /data/index.html || date >/data/index.html; exec httpd -f -p 80 -h /data'
    stop_signal: SIGKILL
    restart: always
    volumes: ["data:/data"]
    labels:
      skep.route: shop.test:80
  invoices:
    image: busybox
    # The outside counts the runs, and says how long each one takes.
    command: sh -c 'sleep $$(wget -qO- http://10.90.0.100:5000/run)'
    stop_signal: SIGKILL
    deploy:
      mode: replicated-job
      labels:
        skep.schedule: "0 3 * * *"
        skep.schedule.run-at-creation: "true"
volumes:
  data:
