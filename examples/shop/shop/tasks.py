from .models import Order


def handle_order(order_id):
    """Mark an order as handled. A real shop would send its confirmation here."""
    Order.objects.filter(pk=order_id).update(handled=True)
