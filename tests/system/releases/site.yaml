# What compose.yaml gains in the releases that have `skep up`.
services:
  web:
    labels: {skep.route: "shop.internal:80", skep.route.files: "files.internal:80"}
    volumes: ["./settings:/settings:ro"]
  db:
    volumes: [./uploads:/uploads]
