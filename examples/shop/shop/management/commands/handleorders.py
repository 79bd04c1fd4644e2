import logging
import time

from django.core.management import BaseCommand
from django.db import Error, connection

from ...models import Order
from ...tasks import handle_order

log = logging.getLogger(__name__)


class Command(BaseCommand):
    help = "Handle the waiting orders. An order is its own job, so no job can be lost, but one may run twice."

    def handle(self, *args, **options):
        while True:
            try:
                for order_id in Order.objects.filter(handled=False).order_by("pk").values_list("pk", flat=True):
                    handle_order(order_id)
            except Error as error:
                log.warning("the database is unavailable: %s", error)
                connection.close()
            time.sleep(1)
