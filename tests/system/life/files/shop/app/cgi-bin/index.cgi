#!/bin/sh
# httpd runs this for /, which the entry nodes probe. It writes nothing, but `web` needs its stores for every page.
. ../cgi.sh
if [ "$SERVICE" = web ]; then
    for store in db queue; do
        text=$(ask $store version) || fail "cannot use $store: $text"
    done
    needed=$(ask db 'list?schemas' | tail -n 1)
    case $needed in
        '' | *[!0-9]*) ;;
        *) [ "$CODE" -ge "$needed" ] || fail "the column has another name" ;;
    esac
fi
answer shop
