import { h } from "../lib/dom.js";
import { dateTime, number, roughDuration } from "../lib/format.js";
import { scheduleActions, workloadActions } from "../app/actions.js";
import { now } from "../app/api.js";
import { attentionFor } from "../app/attention.js";
import { connection } from "../app/connection.js";
import { ownerLink, ownerOf } from "../app/owners.js";
import * as query from "../app/queries.js";
import { href } from "../app/route.js";
import { search, searchBox, table } from "../app/table.js";
import { ago, badge, dim, empty, heading, link, loaded, pauseState, section } from "../app/widgets.js";
import { findWorkload, itemSections, runOutcome } from "./item.js";

/** @param {API.Schedule} s */
const scheduleState = ({ status, pause }) => (status === "paused" && pause ? pauseState(pause) : status);

/** @param {API.Schedule} s */
const expression = (s) => [h("code", { class: "label" }, s.expression), dim(s.zone)];

/**
 * Says when a schedule runs next. A due time that has passed is waiting for something, or for its jitter.
 * @param {API.Schedule} s
 */
function nextRun({ name, status, next_due, retry_at, last_run }) {
  if (retry_at && status === "retrying") return [`attempt ${(last_run?.attempt ?? 0) + 1} `, Date.parse(retry_at) > now() + 500 ? ago(retry_at) : "is due"];
  if (!next_due || Date.parse(next_due) > now() + 500) return ago(next_due);
  const late = connection().asOf - Date.parse(next_due);
  if (status === "running" || status === "stuck") return "after the current run";
  if (attentionFor("schedules/" + name)?.kind === "overdue") return badge("overdue", "overdue by " + roughDuration(late));
  if (status === "unassigned") return "when it has an owner";
  return late < 5000 ? "due now" : "due for " + roughDuration(late);
}

export function schedulesView() {
  return [heading("Schedules", searchBox("Search schedules")), section(null, loaded(query.schedules(), ({ items }) =>
    table(search(items, (s) => [s.name, s.expression, scheduleState(s), s.node_id, s.last_run?.outcome]), {
      key: (s) => s.name, name: (s) => s.name,
      none: ["There are no schedules. Declare one in your program, or with ", h("code", null, "miwnode start --crontab FILE"), "."],
      columns: {
        Schedule: (s) => link(href(["schedules", s.name]), s.name),
        State: (s) => badge(scheduleState(s)),
        Owner: (s) => ownerLink(ownerOf(s)),
        Expression: expression,
        "Last run": (s) => (s.last_run ? [runOutcome(s.last_run), ago(s.last_run.at)] : dim("never")),
        "Next run": nextRun,
        Actions: scheduleActions,
      },
    })))];
}

/** @param {string} name */
export function scheduleView(name) {
  const result = query.schedules(), schedule = result.data?.items.find((s) => s.name === name);
  const key = "schedules/" + name, { group, workload } = findWorkload(key);
  return [
    heading([link(href(["schedules"]), "Schedules"), dim(" / "), name], schedule && scheduleActions(schedule), group && workload && workloadActions(group, workload, name)),
    loaded(result, () => (schedule ? itemSections(key, {
      State: badge(scheduleState(schedule)),
      Expression: expression(schedule),
      "Next run": schedule.next_due && nextRun(schedule),
      "Pending retry": schedule.retry_at && schedule.last_run?.due && "of the run due at " + dateTime(Date.parse(schedule.last_run.due)),
      Triggered: schedule.triggered_at && [ago(schedule.triggered_at), schedule.triggered_due && ", to repeat " + dateTime(Date.parse(schedule.triggered_due))],
      "Last success": schedule.last_success_at ? ago(schedule.last_success_at) : "never",
      Outcomes: Object.entries(schedule.counts).filter(([, count]) => count > 0).map(([outcome, count]) => badge(outcome, `${number(count)} ${outcome}`)),
    }, null, schedule) : empty("There is no such schedule. A schedule appears once it has had an owner."))),
  ];
}
