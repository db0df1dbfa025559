# Extends compose.yaml with the users in ./redan-users/users.acl, a Redis ACL file. A change needs no restart.
#
#   mkdir redan-users && echo 'user shop on >PASSWORD ~shop:* +@all -@dangerous' >redan-users/users.acl
#   docker compose -f compose.yaml -f compose/users.yaml up --build --detach --wait

x-users: &users
  # The folder is mounted, because a mounted file keeps its old content when an editor replaces it.
  volumes: ["./redan-users:/run/secrets/users:ro"]
  environment:
    REDAN_ACLFILE: /run/secrets/users/users.acl

services:
  redan-1: *users
  redan-2: *users
  redan-3: *users
