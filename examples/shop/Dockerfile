FROM python:3.15-slim
ENV PYTHONUNBUFFERED=1
WORKDIR /app
ARG REQUIREMENTS=requirements.txt
COPY requirements*.txt ./
RUN pip install --no-cache-dir -r $REQUIREMENTS && install -d -o nobody uploads
COPY . .
RUN python manage.py collectstatic --no-input
USER nobody
ENV HOME=/tmp
CMD ["gunicorn", "shop.wsgi", "--bind", "0.0.0.0:8000", "--workers", "3"]
