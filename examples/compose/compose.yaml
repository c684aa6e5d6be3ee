# A counter in Redis, which a kill resets. With APPENDONLY=yes in the environment, the counter survives.
services:
  db:
    image: redis
    command: redis-server --protected-mode no --appendonly ${APPENDONLY:-no}
    healthcheck: {test: redis-cli ping}
  client:
    image: redis
    command:
      - sh
      - -c
      - |
        echo '{"antithesis_setup": {"status": "complete"}}' >> $$ANTITHESIS_OUTPUT_DIR/sdk.jsonl
        exec sleep infinity
    volumes: [./template:/opt/antithesis/test/v1/counter:ro]
    depends_on: {db: {condition: service_healthy}}
