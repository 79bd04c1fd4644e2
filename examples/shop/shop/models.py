from django.db import models


class Order(models.Model):
    item = models.CharField(max_length=100)
    attachment = models.FileField(blank=True)
    handled = models.BooleanField(default=False)
