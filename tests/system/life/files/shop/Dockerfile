FROM registry.test:5000/box
COPY app /app
