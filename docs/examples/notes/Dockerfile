FROM python:3.13-alpine
RUN pip install --no-cache-dir "psycopg[binary]==3.2.9"
COPY --chown=nobody app.py /app.py
USER nobody
CMD ["python3", "-u", "/app.py"]
