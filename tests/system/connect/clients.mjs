// The Node clients of docs/guides/connect.md. tests/system/test_connect.py describes the arguments, input and output.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const require = createRequire(`${process.env.PACKAGES}/`);
const Redis = require("ioredis");
const { createClient, createCluster, TimeoutReadError } = require("redis");

const [password, ...addresses] = process.argv.slice(2);
const [{ host, port }, ...nodes] = addresses
  .map((address) => address.split(":"))
  .map(([host, port]) => ({ host, port: Number(port) }));

// A pipeline increments eight keys of different slots, and its result is their common value.
const pipelined = (client) => ({
  async incr(key) {
    const values = await Promise.all(Array.from({ length: 8 }, (_, number) => client.incr(`${key}:${number}`)));
    return [...new Set(values)].join();
  },
});

const clients = {
  ioredis() {
    // begin snippet
    const client = new Redis({
      host,
      port,
      password,
      connectTimeout: 2000,
      commandTimeout: 5000,
      socketTimeout: 5000,
      autoResendUnfulfilledCommands: false,
    });
    client.on("error", (error) => console.error(error.message));
    // end snippet
    return client;
  },

  "ioredis/defaults": () => new Redis({ host, port, password }),

  "ioredis/sentinel"() {
    // begin snippet
    const client = new Redis({
      sentinels: nodes,
      name: "mymaster",
      sentinelPassword: password,
      sentinelCommandTimeout: 2000,
      password,
      connectTimeout: 2000,
      commandTimeout: 5000,
      socketTimeout: 5000,
      autoResendUnfulfilledCommands: false,
    });
    client.on("error", (error) => console.error(error.message));
    // end snippet
    return client;
  },

  // Cluster clients with their defaults but for timeouts, for tests/system/test_shard_clients.py.
  "ioredis/shards": () => new Redis.Cluster([{ host, port }], { slotsRefreshTimeout: 60000 }),

  async "node-redis/shards"() {
    const client = createCluster({ rootNodes: [{ socket: { host, port } }] });
    client.on("error", (error) => console.error(error.message));
    await client.connect();
    return client;
  },

  "ioredis/pipelines": () => pipelined(clients["ioredis/shards"]()),

  "node-redis/pipelines": async () => pipelined(await clients["node-redis/shards"]()),

  async "node-redis"() {
    // begin snippet
    const client = createClient({
      socket: { host, port, connectTimeout: 2000 },
      password,
      commandOptions: { timeout: 5000, rejectInFlight: true },
      pingInterval: 1000,
    });
    client.on("error", (error) => {
      console.error(error.message);
      if (error instanceof TimeoutReadError) { // a ping was not answered
        client.destroy();
        client.connect().catch(console.error);
      }
    });
    await client.connect();
    // end snippet
    return client;
  },
};

const connected = {};

async function increment(name, key) {
  try {
    connected[name] ??= await clients[name]();
    console.log(key, String(await connected[name].incr(key)));
  } catch (error) {
    console.log(key, `${error instanceof Redis.ReplyError ? "ReplyError" : error.constructor.name}: ${error.message}`);
  }
}

for await (const line of createInterface({ input: process.stdin })) increment(...line.split(" "));
process.exit();
