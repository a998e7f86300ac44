// What operators can do. Each action first shows its effect and its command line.

import { reloadAll, request } from "./api.js";
import { h, render } from "./dom.js";
import { SIZE_PATTERN, child, count, exactSize, parseSize, quoted, sentence, size, sum } from "./format.js";
import { go, link, redraw, state, toast } from "./state.js";
import { clientName, isChunk, notice, options } from "./widgets.js";

const dialog = document.querySelector("dialog");

export const check = (name, label, checked) => h("label.check", h("input", { type: "checkbox", name, checked }), h("span", label));
export const menu = (name, label, pairs) => h("label", label, h("select", { name }, options(pairs)));
export const input = (name, label, attributes) => h("label", label, h("input", { name, autocomplete: "off", ...attributes }));

function commandLine(label, text) {
  const onclick = ({ target }) => navigator.clipboard.writeText(text).then(() => render(target, "Copied"), () => {});
  return h(".command", h("small", label), h("code", text), h("button", { key: text, type: "button", onclick }, "Copy"));
}

/** The dialog is the confirmation. Only the benchmarks' routes name their method. */
const toRequest = (call) => (/^[A-Z]+$/.test(call[0]) ? call : ["POST", call[0], { ...call[1], yes: true }]);

/** `warnings`, `command` and `call` take the values of the fields. `call` returns the route and its parameters. */
export function confirm({ title, effect, warnings = () => [], fields, verb, command, call, then = (done) => toast(sentence(done.message)) }) {
  const key = performance.now();
  const values = () => Object.fromEntries(new FormData(dialog.querySelector("form") ?? undefined));
  const close = (text) => h("button", { type: "button", onclick: () => dialog.close() }, text);
  const frame = (...body) =>
    render(dialog, h("form", { key, onsubmit, oninput: () => show() }, h("h2", { id: "dialog-title" }, title), body));
  const show = ({ error, isBusy } = {}) =>
    frame(
      h("p", effect),
      h("fieldset", { inert: isBusy }, fields),
      warnings(values()).filter(Boolean).map((text) => notice("warning", text)),
      commandLine(call ? "The same on the command line" : "Run this on a computer with that mount", `mooseng ${command(values())}`),
      error && h("div", { role: "alert" }, notice("error", error)),
      h(".buttons", close(isBusy || !call ? "Close" : "Cancel"), call && h("button.primary", { disabled: isBusy }, isBusy ? "Working…" : verb)),
    );
  async function onsubmit(event) {
    event.preventDefault();
    if (!call) return;
    // The user may close the dialog, and open another, before the reply arrives.
    const isShown = () => dialog.open && event.target.isConnected;
    show({ isBusy: true });
    try {
      const done = await request(...toRequest(call(values())));
      if (!done.command) then(done);
      if (!isShown()) return;
      if (!done.command) return dialog.close();
      const advice = h("p", "The token is a secret, and is shown only now. It works once, within 24 hours.");
      frame(advice, commandLine("Run this on the other computer", done.command), h(".buttons", close("Done")));
    } catch ({ message }) {
      if (isShown()) show({ error: message });
      else toast(sentence(message));
    } finally {
      reloadAll();
      redraw();
    }
  }
  // The command line needs the fields' first values.
  frame(h("fieldset", fields));
  show();
  dialog.showModal();
}

/** For what needs a mount. `command` first takes a function that turns a path of the cluster into an argument. */
export const showCommand = ({ fields, command, ...rest }) =>
  confirm({
    ...rest,
    fields: [fields, input("point", "Where the root directory is mounted", { value: localStorage.mountPoint ?? "/mnt" })],
    command: (values) => {
      localStorage.mountPoint = values.point;
      return command((path) => quoted(child(values.point, path.slice(1))), values);
    },
  });

/** 3 for `copies=3`, and 6 for `ec=4+2`. */
const partsPerSlice = (kind) => sum(kind.class.match(/\d+/g), Number);

/** Why a drain can get stuck. The console knows the classes of the cluster, but not those on one server. */
function drainWarnings(source) {
  const others = state.live.servers.filter((server) => isChunk(server) && server.source !== source && !server.drain);
  const down = others.filter((server) => ["silent", "lost", "no answer", "cannot write"].includes(server.state));
  const working = others.length - down.length;
  const [widest] = state.live.slices.kinds.toSorted((one, other) => partsPerSlice(other) - partsPerSlice(one));
  const subject = down.length === 1 ? `chunk server ${down[0].server} (${down[0].state})` : `${down.length} other chunk servers`;
  return [
    down.length > 0 && `the drain can get stuck while ${subject} cannot take parts.`,
    widest && working < partsPerSlice(widest) &&
      `too few servers: data of class ${widest.class} need ${count(partsPerSlice(widest), "working chunk server")}, and ${working} would remain. ` +
      "If this server has such data, the drain gets stuck until you add a server or bring one back.",
  ];
}

export const drain = ({ source, server, parts_expected: parts, part_bytes }) =>
  confirm({
    title: `Drain chunk server ${server}`,
    effect: `It gets no new data, and its ${parts == null ? "parts" : `${count(parts, "part")} (${size(part_bytes)})`} move to other servers. It keeps serving meanwhile. ` +
      "If the others are silent, full or too few, the drain waits. You can stop it at any time.",
    warnings: () => drainWarnings(source),
    fields: h("div",
      check("racks", "Finish the drain even if data become less safe"),
      h("small", "Copies of the same data are kept in different racks and on different hosts. If no such place is left, the drain waits. " +
        "With this option, copies may share a rack or host, whose failure then hits several at once.")),
    verb: "Start drain",
    command: ({ racks }) => `disk drain ${server}${racks ? " --ignore-racks" : ""}`,
    call: ({ racks }) => ["disk/drain", { disk: server, ignore_racks: Boolean(racks) }],
  });

export const cancelDrain = ({ server }) =>
  confirm({
    title: `Stop the drain of chunk server ${server}`,
    effect: "It takes new data again. Parts that have moved stay where they are.",
    verb: "Stop drain",
    command: () => `disk drain ${server} --cancel`,
    call: () => ["disk/drain", { disk: server, cancel: true }],
  });

export const startMaintenance = ({ server }) =>
  confirm({
    title: `Maintenance of chunk server ${server}`,
    effect: "During this time it does not count as lost, so its parts are not rebuilt. While it is down, they have less redundancy.",
    fields: [
      menu("minutes", "Duration", [[30, "30 minutes"], [120, "2 hours"], [480, "8 hours"], [1440, "1 day"]]),
      check("force", "Force it, even if data become unreadable while it is down"),
    ],
    verb: "Start maintenance",
    command: ({ minutes, force }) => `disk maintenance ${server} ${minutes}m${force ? " --force" : ""}`,
    call: ({ minutes, force }) => ["disk/maintenance", { disk: server, time: `${minutes}m`, force: Boolean(force) }],
  });

export const endMaintenance = ({ server }) =>
  confirm({
    title: `End the maintenance of chunk server ${server}`,
    effect: "If it stays silent, it counts as lost, and other servers rebuild its parts.",
    verb: "End maintenance",
    command: () => `disk maintenance ${server} off`,
    call: () => ["disk/maintenance", { disk: server, time: "off" }],
  });

export const retire = ({ server, host, parts, state: condition }) =>
  confirm({
    title: `Retire chunk server ${server}`,
    effect: `This removes it from ${host} for good, and cannot be undone. The cluster refuses if that would lose data. ` +
      "To replace its disk, run “mooseng disk add” on that host afterwards.",
    warnings: () => [parts > 0 && condition !== "lost" && `it still holds ${count(parts, "part")}. Drain it first.`],
    verb: "Retire",
    command: () => `disk rm ${server}`,
    call: () => ["disk/rm", { disk: server }],
    then: (done) => {
      toast(sentence(done.message));
      go(link("/servers"));
    },
  });

export const replaceHost = ({ host, host_number }) =>
  confirm({
    title: `Replace host ${host_number} (${host})`,
    effect: "You get a command with which a new computer takes its place. Nothing changes until that joins. " +
      "Then the old host's data and vote move elsewhere, and all its servers are removed for good.",
    verb: "Create token",
    command: () => `host replace ${host_number}`,
    call: () => ["host/replace", { host: host_number }],
  });

export const rebalance = () =>
  confirm({
    title: "Rebalance",
    effect: "Parts move from full chunk servers to emptier ones. Repairs and drains go first.",
    fields: input("percent", "One server may stay fuller than another by (%)", { type: "number", min: 1, max: 100, value: 5, required: true }),
    verb: "Start rebalance",
    command: ({ percent }) => `disk rebalance start --threshold ${percent}`,
    call: ({ percent }) => ["disk/rebalance/start", { threshold: percent }],
  });

export const stopRebalance = () =>
  confirm({
    title: "Stop the rebalance",
    effect: "Parts that have moved stay where they are.",
    verb: "Stop rebalance",
    command: () => "disk rebalance stop",
    call: () => ["disk/rebalance/stop"],
  });

export const addHost = () =>
  confirm({
    title: "Add a host",
    effect: "You get a command with which one computer joins the cluster.",
    fields: menu("admits", "It runs a metadata server, and gets the master key", [
      ["chunks-only", "No, it runs only chunk servers"],
      ["with-metadata", "Yes, as a voter or standby, or to add memory"],
    ]),
    verb: "Create token",
    command: ({ admits }) => `token create host --${admits}`,
    call: ({ admits }) => ["token/create/host", { [admits.replace("-", "_")]: true }],
  });

export const addUser = () =>
  confirm({
    title: "Add a user",
    effect: "An operator may do everything. A reader changes nothing, and sees no file names. An auditor reads the audit log, with all file names, and nothing else.",
    fields: [input("name", "Name", { required: true }), menu("role", "Role", [["reader", "Reader"], ["auditor", "Auditor"], ["operator", "Operator"]])],
    verb: "Create token",
    command: ({ role, name }) => `token create ${quoted(`${role}/${name || "NAME"}`)}`,
    call: ({ role, name }) => ["token/create", { principal: `${role}/${name}` }],
  });

export const revokeToken = ({ id, admits }) =>
  confirm({
    title: "Revoke a token",
    effect: `It no longer admits ${admits}. Credentials that came from it stay valid.`,
    verb: "Revoke",
    command: () => `token rm ${id}`,
    call: () => ["token/rm", { token: id }],
  });

export const moveLeader = ({ group, leader, replicas }) =>
  confirm({
    title: `Move the leader of group ${group}`,
    effect: "Changes in this group pause briefly. The balancer leaves the new leader in place for an hour.",
    fields: menu("server", "New leader",
      replicas.filter(({ server, voter }) => voter && server !== leader).map(({ server }) => [server, `Metadata server ${server}`])),
    verb: "Move leader",
    command: ({ server }) => `cluster group lead ${group} --to ${server}`,
    call: ({ server }) => ["cluster/group/lead", { group, to: server }],
    then: ({ leader }) => toast(`Server ${leader} leads group ${group}`),
  });

export const evict = (session) =>
  confirm({
    title: `Evict session ${session.session}`,
    effect: `${clientName(session)} loses its ${count(session.locks, "lock")}, and may lose writes that it has not synced. ` +
      "If it still runs, it opens a new session.",
    verb: "Evict",
    command: () => `cluster session evict ${session.session}`,
    call: () => ["cluster/session/evict", { session: session.session }],
  });

export const grant = (directory) =>
  confirm({
    title: "Grant access",
    effect: "You get a command with which one client mounts this directory, and nothing outside it.",
    fields: [
      input("name", "Name of the client", { required: true }),
      input("path", "Directory", { required: true, value: directory }),
      menu("squash", "Treat as anonymous", [["root", "Only root"], ["all", "All users"], ["none", "No user"]]),
      check("writable", "It may write"),
      check("history", "It may read the trash and snapshots"),
    ],
    verb: "Grant",
    command: ({ name, path, squash, writable, history }) =>
      `export create ${quoted(name || "NAME")} ${quoted(path)} ${writable ? "rw" : "ro"} squash=${squash}` +
      (history ? " history" : ""),
    call: ({ name, path, squash, writable, history }) =>
      ["export/create", { name, path, options: [writable ? "rw" : "ro", `squash=${squash}`, history && "history"].filter(Boolean) }],
  });

export const revokeExport = ({ name, sessions }) =>
  confirm({
    title: `Revoke the export of ${name}`,
    effect: `This ends ${count(sessions, "session")}, and makes the client's credential useless for good.`,
    verb: "Revoke",
    command: () => `export rm ${quoted(name)}`,
    call: () => ["export/rm", { name }],
  });

export const setClass = (entry) =>
  confirm({
    title: "Set the storage class",
    effect: entry.kind === "directory"
      ? `New files in ${entry.name} get this class. Existing files keep theirs.`
      : `New data of ${entry.name} are stored in this class.`,
    fields: [
      input("class", "Class, such as copies=3 or ec=4+2, or the name of one", { required: true, value: entry.class }),
      check("force", "Force it, even if the loss of one host or rack makes the data unreadable"),
    ],
    verb: "Set class",
    command: (values) => `class set ${quoted(entry.name)} ${quoted(values.class)}${values.force ? " --force" : ""}`,
    call: (values) => ["class/set", { path: entry.name, class: values.class, force: Boolean(values.force) }],
    then: () => toast("The class is set"),
  });

export function defineClass({ name, stages = [], age_from, key } = {}) {
  const examples = ["copies=2 on=ssd", "after=2d ec=8+3 on=hdd zstd", "", ""];
  const stagesOf = (values) => examples.map((_, index) => values[`stage${index}`].trim()).filter(Boolean);
  confirm({
    title: "Define a storage class",
    effect: "New data go to the first stage, and move on with their age. If the class exists, its data follow the new definition.",
    fields: [
      h(".pairs", input("name", "Name", { required: true, value: name }), input("key", "Key", { placeholder: "default", value: key })),
      examples.map((placeholder, index) => input(`stage${index}`, `Stage ${index + 1}`, { placeholder, required: !index, value: stages[index]?.stage })),
      check("read", "Count ages from the last read", age_from === "read"),
      check("force", "Force it, even if that removes its key, or the loss of one host or rack makes the data unreadable"),
    ],
    verb: "Define class",
    command: (values) =>
      ["class create", ...[values.name || "NAME", ...stagesOf(values)].map(quoted), values.read && "--age-from read",
        values.key && `--key ${quoted(values.key)}`, values.force && "--force"].filter(Boolean).join(" "),
    call: (values) => ["class/create",
      { name: values.name, stages: stagesOf(values), age_from: values.read ? "read" : "write", key: values.key || null, force: Boolean(values.force) }],
  });
}

/** For a directory, which has a name, or for a user or group. */
export function setQuota({ name: path, kind, id, quota }) {
  const labels = { bytes: "Size, such as 500GiB", soft_bytes: "Soft limit of the size", inodes: "Inodes", soft_inodes: "Soft limit of inodes" };
  const names = Object.keys(labels);
  const attributes = (name) =>
    name.endsWith("bytes") ? { pattern: SIZE_PATTERN, value: exactSize(quota?.[name]) } : { pattern: "\\d+", value: quota?.[name] };
  const limits = (values) => names.map((name) => [name, parseSize(values[name])]);
  const argument = (name, limit) => (limit == null ? "none" : name.endsWith("bytes") ? exactSize(limit) : limit);
  const flag = ([name, limit]) => `--${name.replace("_", "-")} ${argument(name, limit)}`;
  const grace_seconds = quota?.grace_seconds ?? 7 * 86400;
  confirm({
    title: "Set the quota",
    effect: `Writes ${path ? `below ${path}` : `to files of ${kind} ${id}`} fail at a limit, or after ${count(grace_seconds / 86400, "day")} above a soft limit.`,
    fields: h(".pairs", names.map((name) => input(name, labels[name], { placeholder: "no limit", ...attributes(name) }))),
    verb: "Set quota",
    command: (values) => `quota set ${path ? quoted(path) : `--${kind} ${id}`} ${limits(values).map(flag).join(" ")}`,
    call: (values) => ["quota/set",
      { ...(path ? { path } : { [kind]: id }), ...Object.fromEntries(limits(values).map(([name, limit]) => [name, argument(name, limit)])) }],
    then: () => toast("The quota is set"),
  });
}
