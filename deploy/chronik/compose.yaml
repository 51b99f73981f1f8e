# Three Chronik servers on one machine, each with an agent sidecar. The steps are in docs/how-to/chronik.md.
#
# The servers have fixed addresses, so that a Kafka client on this machine can reach the addresses that they advertise.
name: chronik-stream

x-container: &container
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # A busy Chronik logs gigabytes a day, and Docker keeps logs on the volume of the data.
  logging:
    driver: json-file
    options: {max-size: 50m, max-file: "4"}

x-agent: &agent
  <<: *container
  image: &agent-image ${CHRONIK_AGENT_IMAGE:-localhost/chronik-agent}:${CHRONIK_AGENT_VERSION:-0.11.0}
  environment: &environment
    CHRONIK_AGENT_HTTP: unix:/run/chronik-agent/agent.sock
    CHRONIK_AGENT_RETRY_JOIN: agent-1,agent-2,agent-3
    CHRONIK_AGENT_BOOTSTRAP_EXPECT: "3"
    CHRONIK_AGENT_ENCRYPT_KEY_FILE: env:GOSSIP_KEY
    CHRONIK_AGENT_SERVER_SECRET_FILE: env:CHRONIK_ADMIN_API_KEY
    # No server is replaced without a command, unless .env sets the first of these to true.
    # The restarts after such a replacement empty Chronik's schema registry.
    CHRONIK_AGENT_AUTO_REPLACE: ${CHRONIK_AGENT_AUTO_REPLACE:-}
    CHRONIK_AGENT_REPLACE_FAILED: ${CHRONIK_AGENT_REPLACE_FAILED:-}
    GOSSIP_KEY: ${GOSSIP_KEY:?put the output of chronik-agent keygen into .env}
    CHRONIK_ADMIN_API_KEY: &api-key ${CHRONIK_ADMIN_API_KEY:?put a password for the admin API into .env}
  read_only: true
  restart: unless-stopped
  stop_grace_period: 30s

x-chronik: &chronik
  <<: *container
  # There is no default, because a cluster must keep the version of its data.
  image: ghcr.io/lspecian/chronik-stream:${CHRONIK_VERSION:?put it into .env, as 2.23.11 for a new cluster; one that has run without it needs chronik-agent 0.10.0}
  # The image's own user, with the group that may use the agent's socket.
  user: "1001:65532"
  entrypoint: [/opt/chronik-agent/chronik-agent, exec, --attest, /data, --]
  command: [chronik-server, start]
  environment:
    CHRONIK_AGENT_HTTP: unix:/run/chronik-agent/agent.sock
    CHRONIK_ADMIN_API_KEY: *api-key
  # Replaces the image's check, which tests only the Kafka port.
  healthcheck:
    test: [CMD, /opt/chronik-agent/chronik-agent, health, --for, vote]
    interval: 10s
    timeout: 10s
    start_period: 1m
  restart: unless-stopped
  stop_grace_period: 1m

services:
  # Gives the servers' containers the `exec` command. The agent's user can write to a new volume at this path.
  copy-agent:
    <<: *container
    image: *agent-image
    command: [copy-binary, /run/chronik-agent]
    read_only: true
    network_mode: none
    healthcheck: {disable: true}
    volumes: ["bin:/run/chronik-agent"]

  agent-1:
    <<: *agent
    environment:
      <<: *environment
      CHRONIK_AGENT_NODE_NAME: chronik-1
      CHRONIK_AGENT_SERVER: chronik=http://10.92.0.11:6092
      CHRONIK_AGENT_ENDPOINT: raft=10.92.0.11:5001,kafka=10.92.0.11:9092,wal=10.92.0.11:9291
    networks: {default: {ipv4_address: 10.92.0.21}}
    volumes: ["agent-1:/var/lib/chronik-agent", "api-1:/run/chronik-agent"]
  chronik-1:
    <<: *chronik
    depends_on:
      copy-agent: {condition: service_completed_successfully}
      agent-1: {condition: service_started}
    networks: {default: {ipv4_address: 10.92.0.11}}
    volumes: ["chronik-1:/data", "api-1:/run/chronik-agent", "bin:/opt/chronik-agent:ro"]

  agent-2:
    <<: *agent
    environment:
      <<: *environment
      CHRONIK_AGENT_NODE_NAME: chronik-2
      CHRONIK_AGENT_SERVER: chronik=http://10.92.0.12:6092
      CHRONIK_AGENT_ENDPOINT: raft=10.92.0.12:5001,kafka=10.92.0.12:9092,wal=10.92.0.12:9291
    networks: {default: {ipv4_address: 10.92.0.22}}
    volumes: ["agent-2:/var/lib/chronik-agent", "api-2:/run/chronik-agent"]
  chronik-2:
    <<: *chronik
    depends_on:
      copy-agent: {condition: service_completed_successfully}
      agent-2: {condition: service_started}
    networks: {default: {ipv4_address: 10.92.0.12}}
    volumes: ["chronik-2:/data", "api-2:/run/chronik-agent", "bin:/opt/chronik-agent:ro"]

  agent-3:
    <<: *agent
    environment:
      <<: *environment
      CHRONIK_AGENT_NODE_NAME: chronik-3
      CHRONIK_AGENT_SERVER: chronik=http://10.92.0.13:6092
      CHRONIK_AGENT_ENDPOINT: raft=10.92.0.13:5001,kafka=10.92.0.13:9092,wal=10.92.0.13:9291
    networks: {default: {ipv4_address: 10.92.0.23}}
    volumes: ["agent-3:/var/lib/chronik-agent", "api-3:/run/chronik-agent"]
  chronik-3:
    <<: *chronik
    depends_on:
      copy-agent: {condition: service_completed_successfully}
      agent-3: {condition: service_started}
    networks: {default: {ipv4_address: 10.92.0.13}}
    volumes: ["chronik-3:/data", "api-3:/run/chronik-agent", "bin:/opt/chronik-agent:ro"]

networks:
  default:
    ipam:
      config: [{subnet: 10.92.0.0/24}]

volumes:
  agent-1:
  agent-2:
  agent-3:
  api-1:
  api-2:
  api-3:
  bin:
  chronik-1:
  chronik-2:
  chronik-3:
