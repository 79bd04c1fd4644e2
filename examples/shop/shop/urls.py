from django.http import HttpResponse
from django.urls import path

from . import views

urlpatterns = [
    path("", views.index, name="index"),
    path("health", lambda request: HttpResponse("ok")),
]
