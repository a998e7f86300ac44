// Benchmark runs: the running one, ratios with their intervals, and each figure's history.

import { check, confirm, menu } from "../actions.js";
import { get, load, reloadAll, request, resource, send } from "../api.js";
import { h } from "../dom.js";
import { count, dateTime, number, percent, quoted, sentence } from "../format.js";
import { go, link, parameter, toast, withQuery } from "../state.js";
import { action, anchor, badge, bar, card, choice, empty, limited, loaded, notice, prose, table } from "../widgets.js";

const FORMATS = { html: "HTML", csv: "CSV", json: "JSON", markdown: "Markdown" };
const STATES = { running: "info", complete: "healthy", interrupted: "info", failed: "error" };
const DIFFERENCES = {
  better: ["healthy", "better"],
  worse: ["warning", "worse"],
  unclear: ["info", "no clear difference"],
  too_few_rounds: ["info", "too few rounds"],
};

const showError = (error) => toast(sentence(error.message));

function start({ directory, benchmarks }) {
  const chosen = (values) => benchmarks.map(({ name }) => name).filter((name) => values[name]);
  confirm({
    title: "Start a benchmark",
    effect: `It works in a new directory in ${directory}, and deletes that afterwards. Its load slows other clients down.`,
    warnings: (values) => {
      const cold = benchmarks.filter((one) => one.cold && values[one.name]).map(({ name }) => name).join(", ");
      return [cold && `cold benchmarks (${cold}) drop the kernel's caches of the console's whole computer, in every round. ` +
        "Its servers and other programs then read from disk again."];
    },
    fields: [
      h(".pairs", benchmarks.map((one) => h("div", { title: one.summary }, check(one.name, one.name, one.default)))),
      menu("profile", "Profile", [["quick", "Quick"], ["full", "Full: larger and longer"], ["smoke", "Smoke: one tiny round"]]),
    ],
    verb: "Start",
    command: (values) => `bench run ${chosen(values).join(",")} ${quoted(directory)} --profile ${values.profile}`,
    call: (values) => ["POST", "bench/run", { benchmarks: chosen(values), profile: values.profile }],
    then: ({ ids: [id] }) => go(link(`/bench/${id}`)),
  });
}

async function download(run, format) {
  const response = await send("GET", withQuery("bench/export", { run, format }));
  const href = URL.createObjectURL(await response.blob());
  Object.assign(document.createElement("a"), { href, download: response.headers.get("content-disposition").split('"')[1] }).click();
  URL.revokeObjectURL(href);
}

function importRuns() {
  const show = ({ ids }) => {
    reloadAll();
    toast(`Imported ${count(ids.length, "new run")}`);
    if (ids.length) go(link(`/bench/${ids.at(-1)}`));
  };
  const onchange = ({ target }) => request("POST", "bench/import", target.files[0]).then(show, showError);
  Object.assign(document.createElement("input"), { type: "file", accept: ".json", onchange }).click();
}

/** A bar from 1 to the ratio, with its interval. The scale is logarithmic, from 1 / `reach` to `reach`. */
function ratioBar({ value, low, high, difference }, reach) {
  const x = (ratio) => Math.min(Math.max(50 + (50 * Math.log(ratio)) / Math.log(reach), 0), 100);
  const between = (one, other) => ({ style: `left:${Math.min(x(one), x(other))}%;width:${Math.abs(x(one) - x(other))}%` });
  const [level, word] = DIFFERENCES[difference];
  return h(".ratio",
    h("span.scale", h(`i.${level}`, between(1, value)), h("i.interval", between(low, high))),
    h("span", h("b", value.toFixed(2)), h("small", ` ${low.toFixed(2)} to ${high.toFixed(2)}`)), badge(level, word));
}

function comparison({ columns, rows, notes }) {
  const ratios = rows.flatMap((row) => row.cells.map((cell) => cell?.ratio?.value || 1));
  const reach = 1.2 * Math.max(1.5, ...ratios, ...ratios.map((ratio) => 1 / ratio));
  const letter = (index) => String.fromCharCode(65 + index);
  const median = (cell) => (cell ? [!cell.stable && h("small", "unstable "), h("b", number(cell.median))] : "–");
  const rounds = (cell) => h("span.rounds", cell.values.slice(0, 40).map((value) => h("i", { style: `height:${(100 * value) / cell.max}%` })));
  const alone = [
    { name: "Range", kind: "number", cell: ({ cells: [cell] }) => cell && `${number(cell.min)} to ${number(cell.max)}` },
    { name: "Rounds", cell: ({ cells: [cell] }) => cell && rounds(cell) },
  ];
  const ratio = (index) => ({
    name: `${letter(index)} against A, with its 99 % interval`,
    cell: ({ cells }) => cells[index]?.ratio && ratioBar(cells[index].ratio, reach),
  });
  return [
    h("p.body.aside", columns.map((name, index) => h("span.name", h("b", letter(index)), ` ${name}`))),
    !rows.length ? empty("No benchmark has ended yet.") : table("results", rows, [
      { name: "Benchmark", cell: (row) => [row.name, h("small", ` ${row.unit}`)] },
      ...columns.map((_, index) => ({ name: `Median of ${letter(index)}`, kind: "number", cell: (row) => median(row.cells[index]) })),
      ...(columns.length > 1 ? [...columns.keys()].slice(1).map(ratio) : alone),
    ]),
    notes.length > 0 && h(".body.notes", notes.map((note) => h("small", prose(sentence(note))))),
  ];
}

function result(id, runs) {
  const baseline = parameter("baseline");
  const runState = runs.find((run) => run.id === id)?.state;
  const others = runs.filter((run) => run.id !== id).map((run) => [run.id, `Against run ${run.id}`]);
  const compared = load(`run ${id} ${baseline} ${runState}`, runState === "running" ? 2 : Infinity, () => get("bench/compare", { run: id, baseline }));
  return card(`Run ${id}`, [
    others.length > 0 && choice("Baseline", "baseline", [["", "Compare with…"], ...others]),
    Object.entries(FORMATS).map(([format, name]) => action(name, () => download(id, format).catch(showError))),
  ], loaded(compared, comparison));
}

function trend({ name, unit, target, machine, profile, points: all }) {
  const points = all.slice(-40);
  const most = Math.max(...points.map((point) => point.max)) || 1;
  const x = (index) => 6 + (288 * index) / (points.length - 1);
  const y = (value) => 66 - (60 * value) / most;
  const along = (field) => points.map((point, index) => [x(index), y(point[field])]);
  const place = (point) => point.commit.slice(0, 8) || `run ${point.run}`;
  const mark = (point, index) =>
    h("circle", { cx: x(index), cy: y(point.median), r: point.step ? 5 : 2.5, class: DIFFERENCES[point.step?.difference]?.[0] },
      h("title", `${place(point)}: ${number(point.median)} ${unit}`));
  const stepped = points.findLast((point) => point.step);
  const [level, word] = DIFFERENCES[stepped?.step.difference] ?? [];
  return h(".trend",
    h(".meter", h("b", name), h("span", `${number(points.at(-1).median)} ${unit}`)),
    h("small.name", `${target} · ${machine.name} · ${profile}`),
    h("svg", { viewBox: "0 0 300 70", role: "img", "aria-label": `${name} over ${points.length} runs` },
      h("path.spread", { d: `M${[...along("max"), ...along("min").reverse()].join("L")}` }), h("path", { d: `M${along("median").join("L")}` }), points.map(mark)),
    stepped ? anchor(`/bench/${stepped.run}`, {}, badge(level, `${word} since ${place(stepped)}`)) : h("small", `no step in ${points.length} runs`));
}

function trends({ histories }) {
  const long = histories.filter(({ points }) => points.length > 1);
  return long.length ? limited("trends", long, 12, (first) => h(".body.trends", first.map(trend))) : empty("Repeat a run to see how its figures change.");
}

const RUN_COLUMNS = [
  { name: "Run", cell: ({ id }) => anchor(`/bench/${id}`, {}, `Run ${id}`) },
  { name: "Started", cell: (run) => dateTime(run.started_ms) },
  { name: "State", cell: ({ state }) => badge(STATES[state], state) },
  { name: "Targets", kind: "wide", cell: (run) => run.targets.join(", ") },
  { name: "Profile", cell: (run) => run.profile },
  { name: "Commit", cell: (run) => run.commit.slice(0, 8) || "–" },
  { name: "Machine", cell: (run) => run.machine.name },
];

const running = ({ id, progress }) =>
  notice("info", `run ${id} is at ${progress.benchmark || "its start"}: ${progress.step}`, h(".share", bar(progress.fraction), percent(progress.fraction)));

export default function bench(id) {
  const offer = resource("bench/ls", {}, 3).value;
  const hint = "To start runs here, set `bench-directory` under `[console]`.";
  const stop = () => request("DELETE", "bench/runs").then(reloadAll, showError);
  return [
    h(".toolbar", h("p.muted", prose(`Runs of \`mooseng bench\` appear here too. ${offer && !offer.directory ? hint : ""}`)),
      h(".buttons", action("Import", importRuns),
        offer?.directory && (offer.running ? action("Stop the run", stop) : action("Start a benchmark", () => start(offer))))),
    loaded(resource("bench/runs", {}, 1), ({ runs }) => !runs.length
      ? card("Runs", null, empty("There are no results yet. `mooseng bench run` makes some within two minutes."))
      : [
        runs.filter((run) => run.state === "running" && run.progress).map(running),
        result(+id || runs[0].id, runs),
        card("History", "by commit, with steps marked", loaded(load(`history ${runs.map((run) => run.state)}`, Infinity, () => get("bench/history")), trends)),
        card("Runs", null, table("runs", runs, RUN_COLUMNS, (run) => run.id)),
      ]),
  ];
}
