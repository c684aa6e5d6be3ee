#!/bin/sh
# Replaces `list` atomically and durably, while it holds the lock file $1, which stays empty.
exec flock "$1" sh -c 'sort -r list > list.new && sync list.new && mv list.new list && sync .'
