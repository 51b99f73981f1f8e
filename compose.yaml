# Three agents that find each other, without a server. docs/how-to/get.md has the details.
#
#   docker compose up --build --detach
#   docker compose exec agent-1 /chronik-agent members
name: chronik-agent

x-agent: &agent
  image: ${CHRONIK_AGENT_IMAGE:-localhost/chronik-agent}:${CHRONIK_AGENT_VERSION:-0.6.0}
  command: [--retry-join, "agent-1,agent-2,agent-3", --bootstrap-expect, "3"]
  # agent-1 builds the image.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 5s

services:
  agent-1:
    <<: *agent
    build: .
    hostname: agent-1
    volumes: ["agent-1:/var/lib/chronik-agent"]
  agent-2:
    <<: *agent
    hostname: agent-2
    volumes: ["agent-2:/var/lib/chronik-agent"]
  agent-3:
    <<: *agent
    hostname: agent-3
    volumes: ["agent-3:/var/lib/chronik-agent"]

volumes:
  agent-1:
  agent-2:
  agent-3:
