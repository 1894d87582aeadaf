#!/bin/sh
# httpd runs this for /, which the entry nodes probe. It writes nothing.
. ../cgi.sh
answer shop
