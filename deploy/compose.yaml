# Three etcd servers, each with an agent sidecar. `docker compose up --detach` bootstraps the cluster.
#
#   docker compose exec etcd-1 etcdctl member list
#   docker compose exec agent-1 /chronik-agent voters
#
# CHRONIK_AGENT_IMAGE names the agent's image; see docs/how-to/get.md. Agent and server share only the agent's API,
# a socket in a volume, so either can be restarted independently. They advertise host names, because `down` and `up` give each container
# a new IP address. For another kind of server, change the image, the command and `--server`; see docs/servers.
name: chronik

x-agent: &agent
  image: ${CHRONIK_AGENT_IMAGE:-localhost/chronik-agent}:${CHRONIK_AGENT_VERSION:-0.11.0}
  environment: &environment
    CHRONIK_AGENT_HTTP: unix:/run/chronik-agent/agent.sock
    CHRONIK_AGENT_RETRY_JOIN: agent-1,agent-2,agent-3
    CHRONIK_AGENT_BOOTSTRAP_EXPECT: "3"
    CHRONIK_AGENT_AUTO_DEFRAG: "true"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 30s

x-etcd: &etcd
  image: localhost/etcd-beside-agent:${ETCD_VERSION:-v3.5.33}
  # Copies the binary from the agent's image, so that `chronik-agent exec` can start the server once the agents have agreed.
  build:
    context: .
    dockerfile_inline: |
      FROM ${CHRONIK_AGENT_IMAGE:-localhost/chronik-agent}:${CHRONIK_AGENT_VERSION:-0.11.0} AS agent
      FROM quay.io/coreos/etcd:${ETCD_VERSION:-v3.5.33}
      COPY --from=agent /chronik-agent /usr/local/bin/chronik-agent
      ENTRYPOINT ["/usr/local/bin/chronik-agent", "exec"]
  environment:
    CHRONIK_AGENT_HTTP: unix:/run/chronik-agent/agent.sock
    # The history to keep. With 0, etcd keeps all of it, until its 2 GiB quota stops every write.
    ETCD_AUTO_COMPACTION_RETENTION: ${ETCD_AUTO_COMPACTION_RETENTION:-1h}
  restart: unless-stopped
  # With CHRONIK_AGENT_BACKUP, a server may take a last backup as it stops. `depends_on` keeps its agent running for that.
  stop_grace_period: 5m

services:
  agent-1:
    <<: *agent
    environment:
      <<: *environment
      CHRONIK_AGENT_NODE_NAME: etcd-1
      CHRONIK_AGENT_SERVER: etcd=http://etcd-1:2379
      CHRONIK_AGENT_ENDPOINT: peer=etcd-1:2380,client=etcd-1:2379
    volumes: ["agent-1:/var/lib/chronik-agent", "api-1:/run/chronik-agent"]
  etcd-1:
    <<: *etcd
    depends_on: [agent-1]
    command: &command
      - --
      - etcd
      - --data-dir=/var/lib/etcd
      - --listen-peer-urls=http://0.0.0.0:2380
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://{{ node.name }}:2379
    volumes: ["etcd-1:/var/lib/etcd", "api-1:/run/chronik-agent"]

  agent-2:
    <<: *agent
    environment:
      <<: *environment
      CHRONIK_AGENT_NODE_NAME: etcd-2
      CHRONIK_AGENT_SERVER: etcd=http://etcd-2:2379
      CHRONIK_AGENT_ENDPOINT: peer=etcd-2:2380,client=etcd-2:2379
    volumes: ["agent-2:/var/lib/chronik-agent", "api-2:/run/chronik-agent"]
  etcd-2:
    <<: *etcd
    depends_on: [agent-2]
    command: *command
    volumes: ["etcd-2:/var/lib/etcd", "api-2:/run/chronik-agent"]

  agent-3:
    <<: *agent
    environment:
      <<: *environment
      CHRONIK_AGENT_NODE_NAME: etcd-3
      CHRONIK_AGENT_SERVER: etcd=http://etcd-3:2379
      CHRONIK_AGENT_ENDPOINT: peer=etcd-3:2380,client=etcd-3:2379
    volumes: ["agent-3:/var/lib/chronik-agent", "api-3:/run/chronik-agent"]
  etcd-3:
    <<: *etcd
    depends_on: [agent-3]
    command: *command
    volumes: ["etcd-3:/var/lib/etcd", "api-3:/run/chronik-agent"]

volumes:
  agent-1:
  agent-2:
  agent-3:
  api-1:
  api-2:
  api-3:
  etcd-1:
  etcd-2:
  etcd-3:
