# Computes the figures of the time from `begin` to `end` (in milliseconds since 1970) from an application's events, which
# Failover.java and main.go print: TRIED FAILED SEND-GAP DELIVERY-GAP LONGEST-SEND STORED-TWICE DELIVERED-AGAIN [OVERTAKEN] LOST.
# The third to fifth figure are in ms. OVERTAKEN is printed if `orderly` is set: the number of messages that were first delivered
# after later ones of their queue. If `mode` is set, only messages count whose keys start with this send mode.

mode != "" && index($2, mode "-") != 1 { next }

function measured(time) { return time >= begin && time <= end }

# Updates the longest time between two events of a kind. The start and the end of the measured time count as events.
function event(kind, time) {
  if (!(kind in last)) last[kind] = begin
  if (time - last[kind] > longest[kind]) longest[kind] = time - last[kind]
  if (time > last[kind]) last[kind] = time
}

($1 == "sent" || $1 == "failed") && measured($4) {
  tried++
  if ($4 - $3 > longest["send"]) longest["send"] = $4 - $3
  if ($1 == "failed") failed++
  else {
    event("between sends", $4)
    missing[$2]
  }
}

$1 == "received" {
  if (measured($4)) {
    event("between deliveries", $4)
    if ($3 in places) delivered_again++
    else if ($2 in keys) stored_twice++
  }
  queue = offset = $3
  sub(/:[0-9]+$/, "", queue)
  sub(/.*:/, "", offset)
  if (offset + 0 > latest[queue]) latest[queue] = offset + 0
  else if (!($3 in places) && offset + 0 < latest[queue]) overtaken++
  places[$3]
  keys[$2]
}

END {
  event("between sends", end)
  event("between deliveries", end)
  for (key in missing) if (!(key in keys)) lost++
  print tried + 0, failed + 0, longest["between sends"], longest["between deliveries"], longest["send"] + 0, \
    stored_twice + 0, delivered_again + 0, (orderly ? overtaken + 0 " " : "") lost + 0
}
