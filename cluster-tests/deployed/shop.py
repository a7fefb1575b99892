"""The topics and tags of the applications in a run."""

# All kinds of messages except keyed ones go to this topic. Each client's consumer group `billing` reads it.
ORDERS = "Orders"
# No consumer group reads this topic until a deployment adds it.
RETURNS = "Returns"
# This FIFO topic begins on one broker group. Each client's orderly consumer group `shipping` reads it.
PARCELS = "Parcels"
TOPICS = (ORDERS, RETURNS, PARCELS)

# Every version of every consumer subscribes to this tag.
PAID = "paid"
TAGS = (PAID, "refund", "gift", "coupon")
FIRST_TAGS = TAGS[:2]
