# A Compose file for one Chronik server and its agent, the same on every EC2 instance with the tag chronik=server. The steps are in
# docs/how-to/chronik.md.
#
# Both containers use the instance's network, because the other agents get the instance's address from EC2.
name: chronik-stream

x-container: &container
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # A busy Chronik logs gigabytes a day, and Docker keeps logs on the volume of the data.
  logging:
    driver: json-file
    options: {max-size: 50m, max-file: "4"}

services:
  # Gives the server's container the `exec` command. The agent's user can write to a new volume at this path.
  copy-agent:
    <<: *container
    image: &agent-image ${CHRONIK_AGENT_IMAGE:-localhost/chronik-agent}:${CHRONIK_AGENT_VERSION:-0.11.0}
    command: [copy-binary, /run/chronik-agent]
    read_only: true
    network_mode: none
    healthcheck: {disable: true}
    volumes: ["run:/run/chronik-agent"]

  agent:
    <<: *container
    image: *agent-image
    command: [--retry-join, "provider=aws tag_key=chronik tag_value=server"]
    environment:
      CHRONIK_AGENT_HTTP: unix:/run/chronik-agent/agent.sock
      CHRONIK_AGENT_SERVER: chronik
      CHRONIK_AGENT_BOOTSTRAP_EXPECT: "3"
      CHRONIK_AGENT_ENCRYPT_KEY_FILE: env:GOSSIP_KEY
      CHRONIK_AGENT_SERVER_SECRET_FILE: env:CHRONIK_ADMIN_API_KEY
      CHRONIK_AGENT_METRICS: 0.0.0.0:7948
      # No server is replaced without a command, unless .env sets the first of these to true.
      CHRONIK_AGENT_AUTO_REPLACE: ${CHRONIK_AGENT_AUTO_REPLACE:-}
      CHRONIK_AGENT_REPLACE_FAILED: ${CHRONIK_AGENT_REPLACE_FAILED:-}
      GOSSIP_KEY: ${GOSSIP_KEY:?put the output of chronik-agent keygen into .env}
      CHRONIK_ADMIN_API_KEY: &api-key ${CHRONIK_ADMIN_API_KEY:?put a password for the admin API into .env}
    read_only: true
    network_mode: host
    restart: unless-stopped
    stop_grace_period: 30s
    volumes: ["agent:/var/lib/chronik-agent", "run:/run/chronik-agent"]

  chronik:
    <<: *container
    # There is no default, because a cluster must keep the version of its data.
    image: ghcr.io/lspecian/chronik-stream:${CHRONIK_VERSION:?put it into .env, as 2.23.11 for a new cluster; one that has run without it needs chronik-agent 0.10.0}
    # The image's own user, with the group that may use the agent's socket.
    user: "1001:65532"
    entrypoint: [/run/chronik-agent/chronik-agent, exec, --attest, /data, --]
    command: [chronik-server, start]
    environment:
      CHRONIK_AGENT_HTTP: unix:/run/chronik-agent/agent.sock
      CHRONIK_ADMIN_API_KEY: *api-key
    depends_on:
      copy-agent: {condition: service_completed_successfully}
      agent: {condition: service_started}
    # Replaces the image's check, which tests only the Kafka port.
    healthcheck:
      test: [CMD, /run/chronik-agent/chronik-agent, health, --for, vote]
      interval: 10s
      timeout: 10s
      start_period: 1m
    network_mode: host
    restart: unless-stopped
    stop_grace_period: 1m
    volumes: ["chronik:/data", "run:/run/chronik-agent:ro"]

volumes:
  agent:
  chronik:
  run:
