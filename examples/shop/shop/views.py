import django_rq
from django.conf import settings
from django.forms import modelform_factory
from django.shortcuts import redirect, render

from .models import Order
from .tasks import handle_order

OrderForm = modelform_factory(Order, fields=["item", "attachment"])


def index(request):
    form = OrderForm(request.POST or None, request.FILES or None)
    if form.is_valid():
        order = form.save()
        if settings.RQ_QUEUES:
            django_rq.enqueue(handle_order, order.pk)
        request.session["order"] = order.pk
        return redirect("index")
    order = Order.objects.filter(pk=request.session.get("order")).first()
    context = {"name": settings.SHOP_NAME, "form": form, "order": order, "count": Order.objects.count()}
    return render(request, "shop/index.html", context)
