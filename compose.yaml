# Three agents that find each other, without a server. docs/how-to/get.md has the details.
#
#   docker compose up --build --detach
#   docker compose exec agent-1 /chronik-agent members
name: chronik-agent

x-agent: &agent
  # This image lacks the clouds' SDKs, so it must not have the name that the recipes in deploy use.
  image: localhost/chronik-trial
  command: [--retry-join, "agent-1,agent-2,agent-3", --bootstrap-expect, "3"]
  # agent-1 builds the image.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s

services:
  agent-1:
    <<: *agent
    build:
      context: .
      args:
        CARGO_FLAGS: --no-default-features --config deploy/build/trial.toml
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
