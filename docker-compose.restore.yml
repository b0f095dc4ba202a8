# Starts n1 alone on restored data, and lets n2 and n3 wait until they are added.
# docs/operate/backup.md has the steps.

services:
  n1:
    environment:
      HOLDFAST_MEMBERS: ""
      HOLDFAST_ADVERTISE: n1:7450
      HOLDFAST_PEER_ADVERTISE: n1:7451
  n2:
    environment:
      HOLDFAST_JOIN_ONLY: "true"
  n3:
    environment:
      HOLDFAST_JOIN_ONLY: "true"
