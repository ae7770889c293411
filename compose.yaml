# Runs the service on one machine: six identical containers of one Compose service form a Qdrant cluster.
#
#   docker compose up --detach                           builds the image, unless QDRANT_ECS_IMAGE names one that you have
#   docker compose port --index 1 qdrant 6333            address of container 1; the dashboard is at /dashboard
#   docker compose exec --index 2 qdrant /qdrant/entrypoint status
#
# Destroy one container with its disk and start an empty replacement, as ECS would:
#
#   docker rm --force --volumes "$(docker compose ps --quiet qdrant | tail -n 1)"
#   docker compose up --detach --no-recreate
#
# For another size, set QDRANT_CLUSTER_SIZE=3 in .env or on every command: changing it recreates all containers.
#
# In place of AWS: Docker's DNS resolves `qdrant` to the addresses of all containers (Cloud Map), the volume `shared`
# is the EFS file system, and an anonymous volume is each task's own disk.

services:
  qdrant:
    image: ${QDRANT_ECS_IMAGE:-qdrant-ecs:local}
    build:
      context: .
      args:
        # `source` compiles Qdrant with our patches: see docs/development/image.md.
        QDRANT_FROM: ${QDRANT_FROM:-source}
        # A trial image is not distributed, so it needs no license notices.
        NOTICES: "0"
    environment:
      ENTRYPOINT_CLUSTER_SIZE: ${QDRANT_CLUSTER_SIZE:-6}
      ENTRYPOINT_SERVICE: qdrant
      ENTRYPOINT_DNS_NAME: qdrant
      ENTRYPOINT_LOG: ${ENTRYPOINT_LOG:-text}
      # Shorter than stop_grace_period, so that Docker never kills a task that is still shutting down.
      ENTRYPOINT_STOP_TIMEOUT: 30s
      # For a trial on your own machine only.
      QDRANT__SERVICE__API_KEY: ${QDRANT_API_KEY:-only-for-a-trial}
    deploy:
      replicas: ${QDRANT_CLUSTER_SIZE:-6}
    # ECS never restarts a stopped task: it starts a new one with an empty disk.
    restart: "no"
    stop_grace_period: 40s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    tmpfs: [/tmp]
    volumes:
      - /qdrant/storage
      - /qdrant/storage.proof
      - shared:/qdrant/snapshots
    # Random host ports on loopback, because several containers cannot share a fixed port.
    ports:
      - "127.0.0.1::6333"
      - "127.0.0.1::6336"

volumes:
  shared:
