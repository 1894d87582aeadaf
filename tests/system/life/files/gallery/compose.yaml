# A second stack, which mounts the uploads of the shop by their path on the node.
name: gallery
services:
  web:
    image: registry.test:5000/store:1
    restart: always
    labels: {skep.route: "gallery.internal:8000"}
    deploy:
      labels: {skep.volumes.concurrent: /var/lib/store/data}
    volumes: ["${UPLOADS}:/var/lib/store/data"]
