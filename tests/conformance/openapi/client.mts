// Bootstraps a cluster of one with the generated TypeScript types.

import createClient from "openapi-fetch";
import type { paths } from "./agent.js";

function check(condition: unknown, result: unknown): asserts condition {
  if (!condition) throw new Error(JSON.stringify(result));
}

const headers = { Authorization: "Bearer token-of-the-generated-clients" };
const client = createClient<paths>({ baseUrl: "http://127.0.0.1:7947", headers });

const first = await client.PUT("/v1/server", { body: { server_id: "s1", has_state: false } });
check(first.data?.decision === "bootstrap" && first.data.cluster_id && first.data.founders, first);
const { cluster_id, founders } = first.data;
await client.PUT("/v1/server", { body: { server_id: "s1", has_state: true, cluster_id } });
const voters = founders.map(({ id }) => ({ id }));
const formed = await client.PUT("/v1/bootstrap/established", { body: { cluster_id, config_index: 1, voters } });
check(formed.data?.established, formed);

const members = await client.GET("/v1/members", {
  params: { query: { status: ["alive", "suspect"], tag: ["zone=a"], index: 0, wait: "10ms" } },
});
check(members.data?.members[0].name === "host-1", members);

// @ts-expect-error: the types know the valid statuses.
const refused = await client.GET("/v1/members", { params: { query: { status: ["asleep"] } } });
check(refused.error?.status === 400, refused);
