// The Now page: the summary, alarms, nodes and events. The node supplies the text, as for `redan ctl status`.
// During an outage, the other pages have the summary above them.

import { refusal } from "./account.js";
import { copyable } from "./dialogs.js";
import { byId, draw, h, mono, shortened, soft, table } from "./dom.js";
import { clock, count, duration, since, size } from "./format.js";
import { ofShard } from "./shards.js";

export function drawNow(cluster) {
  const { id, name } = cluster.cluster;
  draw("name", name === id ? `Redan ${id.slice(0, 6)}` : name);
  drawVerdict(cluster.state, cluster.headline, [cluster.spare, cluster.speed], `seen by ${cluster.node}`);
  draw(
    "outage",
    cluster.state === "down" && [
      h("p", null, h("b", null, `${cluster.headline}. `), cluster.may_fail < 0 && cluster.spare),
      h(
        "p",
        null,
        cluster.may_fail < 0 && "Changes fail, and this page may be out of date. ",
        h("a", { href: "#now" }, "See what to do"),
      ),
    ],
  );
  drawQuorum(cluster);
  const shard = cluster.shards?.own;
  const isEmpty = cluster.keys === 0 && !cluster.shards?.shards.some(({ keys, problem }) => keys > 0 || problem);
  draw("hour-title", cluster.shards && ofShard("Commands and memory", shard));
  draw("members-title", ofShard("Nodes", shard));
  draw("events-title", ofShard("Recent events", shard));
  draw("alarms", cluster.alarms.map(alarm), isEmpty && cluster.state === "well" && firstStep(cluster));
  draw("members", table(memberColumns(cluster), cluster.members));
  draw("events", shortened(h("ol", null, cluster.events.map(event)), cluster.events.length));
}

// The old figures stay on the page, in grey.
export function drawSilence(error, lastCluster) {
  const note = lastCluster ? `no response since ${clock(lastCluster.time)}` : "";
  const isSilent = error.code === "NO_ANSWER";
  const headline = isSilent ? "This node is not responding" : "This node refused the request";
  const age = lastCluster && `The figures below are from ${clock(lastCluster.time)}.`;
  const advice = () => (isSilent ? otherConsoles(lastCluster) : error.message);
  drawVerdict("unknown", headline, [age, advice()], note);
  draw("outage", h("p", null, h("b", null, `${headline}. `), advice()));
  draw("quorum");
}

// The other pages say for themselves what the user may not see.
export function drawLogin(error) {
  drawVerdict("unknown", "Sign in to see the cluster's status", [], "");
  for (const id of ["alarms", "shards-table"]) draw(id, refusal(error));
  for (const id of ["outage", "quorum", "members", "events"]) draw(id);
  byId("hour").hidden = true;
}

// Leads to the page that is open here.
const consoleLink = ({ name, console_url: url }) => (url ? h("a", { href: url + location.hash }, name) : name);

function otherConsoles(cluster) {
  if (!cluster) return "Every other node has this console too.";
  const others = cluster.members.filter(({ name }) => name !== cluster.node).sort((a, b) => b.up - a.up);
  const other = (member, index) => [index ? ", " : "", consoleLink(member), !member.up && " (was down)"];
  return others.length > 0 && ["Open the console of another node: ", others.map(other), "."];
}

function drawVerdict(state, headline, sentences, note) {
  document.body.dataset.state = state;
  document.title = `${headline} · ${byId("name").textContent}`;
  document.querySelector("meta[name=theme-color]").content = getComputedStyle(byId("verdict")).backgroundColor;
  draw("asked", note);
  draw(
    "answers",
    h("h1", { id: "headline" }, headline),
    sentences.filter(Boolean).map((text) => h("p", null, text)),
  );
}

// Reachable voters come first, and a line marks the majority. The voters beyond it are not to spare if too few work.
function drawQuorum({ members, majority, leader, may_fail }) {
  const voters = members
    .filter((member) => member.voter)
    .sort((a, b) => b.up - a.up || (b.name === leader) - (a.name === leader));
  const voter = ({ up, name, role }) =>
    h(up ? "li.up" : "li.gone", null, h("b", null, name), h("span", null, up ? role : "no answer"));
  const group = (label, some) =>
    some.length > 0 &&
    h("div", { "data-nodes": some.length }, h("p", null, label), h("ol", { "aria-label": label }, some.map(voter)));
  const rest = voters.slice(majority);
  const label = rest.filter((member) => member.up).length > Math.max(0, may_fail) ? "others" : "to spare";
  draw("quorum", group(`${majority} needed`, voters.slice(0, majority)), group(label, rest));
}

function alarm({ level, title, text, commands, since: start }) {
  return h(
    "article.alarm",
    { "data-level": level },
    h("div", null, h("h2", null, title), start && soft(`since ${clock(start)}, for ${since(start)}`)),
    h("div", null, h("p", null, text), commands.map(copyable)),
  );
}

function firstStep({ members, node }) {
  const address = members.find((member) => member.name === node)?.address.match(/^\[?(.+?)\]?:(\d+)$/);
  const target = address ? `-h ${address[1]} -p ${address[2]} ` : "";
  const text = "Write the first one from any Redis client, or on the Keys page.";
  return alarm({ title: "No keys yet", text, commands: [`redis-cli ${target}SET greeting hello`] });
}

function readiness(member) {
  if (!member.up) return h("span.gone", null, `no answer for ${duration(member.silent_s)}`);
  return member.not_ready.length ? h("span.late", null, member.not_ready.join(", ")) : "ready";
}

function lag(member) {
  return member.lag !== null && count(member.lag) + (member.lag_s ? ` (${duration(member.lag_s)})` : "");
}

function links({ unreachable }, members) {
  if (!unreachable || members.length === 1) return null;
  const working = `${members.length - 1 - unreachable.length} of ${members.length - 1}`;
  return unreachable.length ? h("span.late", null, `${working}, not to ${unreachable.join(", ")}`) : working;
}

function disk({ disk_free_bytes: free, disk_bytes: total }) {
  return free !== null && [size(free), h("span.soft", null, ` of ${size(total)}`)];
}

// A figure is missing if the node is down, or if its version does not report it.
const sizeIfKnown = (bytes) => Number.isFinite(bytes) && size(bytes);

const memberColumns = ({ node, members }) => [
  [
    "Node",
    (member) => [h("b", null, member.name === node ? node : consoleLink(member)), member.up && ` ${member.role}`],
    "fixed",
  ],
  ["State", readiness],
  ["Links", (member) => links(member, members), "links"],
  ["Data", (member) => sizeIfKnown(member.memory_bytes), "number"],
  ["Process", (member) => sizeIfKnown(member.resident_bytes), "number"],
  ["Disk free", disk, "number"],
  ["Lag", lag, "number"],
  ["Term", (member) => member.term, "number"],
  ["Uptime", (member) => member.uptime_s !== null && duration(member.uptime_s), "number"],
  ["Version", (member) => member.version],
  ["Address", (member) => mono(member.address)],
];

function event({ time, text }) {
  const shown = clock(time, { second: "2-digit" });
  return h("li", null, h("time", { title: new Date(time * 1000).toISOString() }, shown), h("span", null, text));
}
