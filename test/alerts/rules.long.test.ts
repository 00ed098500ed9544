/**
 * The rules of docs/alerts.yml at their real times, in `promtool`: each story is an app
 * of its own, and all are in one job. That nodes tell what these series say,
 * `troubles.long.test.ts` shows.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { parse } from 'yaml'
import { programPath } from '../../src/testing/servers/binaries.ts'
import { serverMissing } from '../../src/testing/servers/index.ts'
import { because } from '../crash/disk.ts'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'

const file = join(root, 'docs/alerts.yml')
const missing = serverMissing('prometheus')

/** In seconds. A trouble begins just after a scrape, which is the worst moment. */
const scrapeEvery = 15
const begin = 16
const end = 121
const last = 195
/** The rules are evaluated every 5 seconds, and here at once after a scrape. */
const ringsBy = begin + 60 - 6

/** What a node tells, by series; null for one that does not answer. */
type Scrape = Readonly<Record<string, number>> | null
type Nodes = Readonly<Record<string, Scrape>>

interface Story {
  readonly name: string
  readonly rings: string | null
  /** Labels of the alert beside those of the app. */
  readonly labels?: string
  readonly isAlone?: true
  /** The nodes that differ from healthy ones, so many seconds into the trouble. */
  during(seconds: number): Nodes
  /** Things stay so to the end. */
  readonly lasts?: true
}

const upOf = (name: string): string => `headrace_node_up{node_name="${name}"}`
const trouble = (kind: string): string => `headrace_storage_trouble{trouble="${kind}"}`

function standby(name: string, more: Scrape = {}, seen = ['a', 'b', 'c']): Scrape {
  return {
    [`headrace_info{app_name="APP",node_name="${name}"}`]: 1,
    ...Object.fromEntries(seen.map((other) => [upOf(other), 1])),
    headrace_owner: 0,
    headrace_has_owner: 1,
    headrace_ready: 1,
    headrace_dead_letters: 0,
    headrace_dead_events: 0,
    headrace_home_silent_seconds: 0,
    headrace_http_connections_max: 100,
    headrace_http_connections_left: 90,
    ...more,
  }
}
const owner = (name: string, more: Scrape = {}, seen?: string[]): Scrape => standby(name, { headrace_owner: 1, ...more }, seen)
const single = (more: Scrape = {}): Scrape => ({
  'headrace_info{app_name="APP"}': 1,
  'headrace_owner': 1,
  'headrace_has_owner': 1,
  'headrace_ready': 1,
  ...more,
})
const edgeOnly = { headrace_has_owner: 0, headrace_ready: 0 }
const all = (more: Scrape, ofOwner: Scrape = {}): Nodes => ({
  a: owner('a', { ...more, ...ofOwner }),
  b: standby('b', more),
  c: standby('c', more),
})
/** What callers meet whenever the owner cannot write. */
const symptoms = (seconds: number): Scrape => ({
  headrace_ready: 0,
  headrace_batch_age_seconds: seconds,
  headrace_oldest_waiting_age_seconds: seconds,
  headrace_refused_commands_per_second: 50,
  headrace_http_failed_commands_total: seconds,
})
/** The owner says `more`; in the middle `b` takes over, and one scrape finds no owner. */
const overTakeOver =
  (more: (seconds: number) => Scrape) =>
  (seconds: number): Nodes =>
    seconds < 59 ? { a: owner('a', more(seconds)) } : { a: standby('a'), b: seconds < 74 ? standby('b') : owner('b', more(seconds - 60)) }
const misses = { [upOf('c')]: 0 }
const cDown = { rings: 'HeadraceNodeDown', labels: ',node_name="c"' }
const unread = 'headrace_queue_unread_messages{topic="orders",group="mail"}'
const mail = ',topic="orders",group="mail"'

const stories: readonly Story[] = [
  { name: 'idle', rings: null, during: () => ({}) },
  {
    name: 'left-in-order',
    rings: null,
    lasts: true,
    during: () => ({ a: owner('a', {}, ['a', 'b']), b: standby('b', {}, ['a', 'b']), c: null }),
  },
  {
    name: 'rolling-restart',
    rings: null,
    // Each is away for a scrape, and starting at the next, while the others still list it.
    during: (seconds) => ({ ['cba'[Math.floor(seconds / 30)] ?? 'none']: seconds % 30 < 15 ? null : edgeOnly }),
  },
  { name: 'restarted-alone', rings: null, isAlone: true, during: (seconds) => (seconds < 15 ? { a: null } : {}) },
  { name: 'one-bad-moment', rings: null, during: (seconds) => (seconds < 15 ? all({ ...symptoms(14), [trouble('away')]: 1 }) : {}) },
  {
    name: 'one-failed-request',
    rings: null,
    during: (seconds) => ({ a: owner('a', { headrace_http_failed_commands_total: seconds < 20 ? 0 : 1 }) }),
  },
  { name: 'dead', ...cDown, during: () => ({ a: owner('a', misses), b: standby('b', misses), c: null }) },
  { name: 'frozen-edge', ...cDown, during: () => ({ c: null }) },
  { name: 'broken-file', ...cDown, during: (seconds) => ({ a: owner('a', misses), c: seconds < 30 ? edgeOnly : null }) },
  {
    name: 'cut-from-owner',
    ...cDown,
    during: (seconds) => ({ c: standby('c', { ...edgeOnly, headrace_http_failed_commands_total: seconds }) }),
  },
  {
    name: 'cut-from-home',
    ...cDown,
    during: (seconds) => ({ a: owner('a', misses), c: standby('c', { headrace_home_silent_seconds: seconds }) }),
  },
  { name: 'all-dead', rings: 'HeadraceNoOwner', during: () => ({ a: null, b: null, c: null }) },
  { name: 'nobody-takes-over', rings: 'HeadraceNoOwner', during: () => all(edgeOnly, { headrace_owner: 0 }) },
  { name: 'frozen-owner-alone', rings: 'HeadraceNoOwner', isAlone: true, during: () => ({ a: edgeOnly }) },
  {
    name: 'home-away',
    rings: 'HeadraceDatabaseAway',
    during: (seconds) => all({ ...symptoms(seconds), ...edgeOnly, headrace_home_silent_seconds: seconds }),
  },
  { name: 'full', rings: 'HeadraceDiskFull', during: (seconds) => all(symptoms(seconds), { [trouble('full')]: 1 }) },
  { name: 'slow', rings: 'HeadraceDiskSlow', during: (seconds) => all({}, { ...symptoms(seconds), headrace_recent_commit_seconds: 0.8 }) },
  {
    name: 'hanging',
    rings: 'HeadraceDiskSlow',
    isAlone: true,
    during: (seconds) => ({ a: { ...edgeOnly, headrace_commit_age_seconds: seconds } }),
  },
  { name: 'no-connections', rings: 'HeadraceDatabaseConnections', during: () => all({ headrace_home_connections_left: 0 }) },
  {
    name: 'refused-a-connection',
    rings: 'HeadraceDatabaseConnections',
    during: () => ({ a: owner('a', misses), c: standby('c', { [trouble('crowded')]: 1 }) }),
  },
  { name: 'no-http-connections', rings: 'HeadraceHttpConnections', during: () => all({ headrace_http_connections_left: 0 }) },
  {
    name: 'held',
    rings: 'HeadraceRowHeld',
    during: overTakeOver((seconds) => ({
      'headrace_held_row_age_seconds{database="shop",table="stock"}': seconds,
      'headrace_oldest_waiting_age_seconds': seconds,
    })),
  },
  {
    name: 'flood',
    rings: 'HeadraceFlood',
    during: overTakeOver((seconds) => ({
      'headrace_refused_commands_per_second': 40,
      'headrace_oldest_waiting_age_seconds': seconds,
      'headrace_tenant_commands_per_second{tenant="greedy",answer="refused"}': 40,
      'headrace_tenant_commands_per_second{tenant="modest",answer="taken"}': 3,
    })),
  },
  { name: 'waiting', rings: 'HeadraceNoOutcomes', during: overTakeOver((seconds) => ({ headrace_oldest_waiting_age_seconds: seconds })) },
  { name: 'stuck-batch', rings: 'HeadraceNoOutcomes', during: (seconds) => all({}, { headrace_batch_age_seconds: seconds }) },
  {
    name: 'failing',
    rings: 'HeadraceNoOutcomes',
    during: (seconds) => all({ headrace_http_failed_commands_total: Math.min(seconds, 75) }),
  },
  { name: 'unready', rings: 'HeadraceTakesNoCommands', during: () => all({ headrace_ready: 0 }) },
  {
    name: 'dead-letter',
    rings: 'HeadraceDeadLetters',
    during: overTakeOver((seconds) => ({
      headrace_dead_letters: 1,
      headrace_parked_commands: 4,
      headrace_waiting_commands: 4,
      headrace_oldest_waiting_age_seconds: seconds,
    })),
  },
  { name: 'dead-event', rings: 'HeadraceDeadEvents', during: overTakeOver(() => ({ headrace_dead_events: 1 })) },
  {
    name: 'dead-message',
    rings: 'HeadraceDeadMessages',
    labels: mail,
    during: overTakeOver(() => ({ 'headrace_queue_dead_letters{topic="orders",group="mail",partition="0"}': 1 })),
  },
  { name: 'unread', rings: 'HeadraceTopicUnread', labels: mail, during: overTakeOver(() => ({ [unread]: 7 })) },
  {
    name: 'unread-commands',
    rings: null,
    during: () => all({}, { 'headrace_queue_unread_messages{topic="APP.commands",group="default"}': 7 }),
  },
  {
    name: 'in-doubt',
    rings: 'HeadraceTransactionsInDoubt',
    during: (seconds) => all({}, { headrace_oldest_doubt_age_seconds: 60 + seconds }),
  },
]

function seriesOf(story: Story): { series: string; values: string }[] {
  const healthy: Nodes = story.isAlone ? { a: single() } : all({})
  const times = Array.from({ length: last / scrapeEvery + 1 }, (_, index) => index * scrapeEvery)
  const scrapes = times.map(
    (time): Nodes => ({ ...healthy, ...(time >= begin && (time < end || story.lasts) ? story.during(time - begin) : {}) }),
  )
  return Object.keys(healthy).flatMap((node) => {
    const told = scrapes.map((nodes): NonNullable<Scrape> => ({ up: Number(nodes[node] !== null), ...nodes[node] }))
    return [...new Set(told.flatMap((each) => Object.keys(each)))].map((name) => {
      const [metric, labels = '}'] = name.replace('APP', story.name).split('{')
      const series = `${metric}{job="apps",instance="${story.name}-${node}"${labels === '}' ? '' : ','}${labels}`
      return { series, values: told.map((each) => each[name] ?? 'stale').join(' ') }
    })
  })
}

function promtool(...args: string[]): string {
  const { status, stdout, stderr } = spawnSync(programPath('promtool'), args, { encoding: 'utf8' })
  return status === 0 ? '' : stdout + stderr
}

function played(scene: object): string {
  const path = join(temporaryFolder(), 'tests.yml')
  writeFileSync(path, JSON.stringify({ rule_files: [file], evaluation_interval: '5s', tests: [{ interval: `${scrapeEvery}s`, ...scene }] }))
  return promtool('test', 'rules', path)
}

interface Rule {
  readonly alert?: string
  readonly annotations: { readonly summary: string; readonly action: string }
}
const alerts = (parse(readFileSync(file, 'utf8')) as { groups: [{ rules: Rule[] }] }).groups[0].rules.filter(({ alert }) => alert)
const actionOf = (name: string) => alerts.find(({ alert }) => alert === name)?.annotations.action

test('each alert says in one sentence what to do, and is in the table of the manual', () => {
  const page = readFileSync(join(root, 'docs/production.md'), 'utf8')
  for (const { alert, annotations } of alerts) {
    expect(annotations.action, alert).toMatch(/^[A-Z][^.]+\.$/)
    expect(page).toContain(`\`${alert}\``)
  }
})

describe.skipIf(missing !== null)(`the rules${because(missing)}`, () => {
  test('are valid', () => {
    expect(promtool('check', 'rules', '--lint-fatal', file)).toBe('')
  })

  test('ring one alert for each trouble within a minute, without a break, and end it; and none for what is no trouble', () => {
    const firing = 'ALERTS{alertstate="firing"}'
    const each = (expr: string): string => `sum without (alertstate, severity, job) (${expr})`
    const samples = (value: number) =>
      stories.flatMap(({ name, rings, labels = '' }) =>
        rings === null ? [] : [{ labels: `{alertname="${rings}",app_name="${name}"${labels}}`, value }],
      )
    const said = (alertname: string, app: string, summary: string) => ({
      eval_time: `${ringsBy}s`,
      alertname,
      exp_alerts: [
        { exp_labels: { job: 'apps', app_name: app, severity: 'warning' }, exp_annotations: { summary, action: actionOf(alertname) } },
      ],
    })
    const failures = played({
      input_series: stories.flatMap(seriesOf),
      promql_expr_test: [
        { expr: each(`max_over_time(${firing}[10m])`), eval_time: `${last}s`, exp_samples: samples(1) },
        // Every evaluation from then to the end of the trouble.
        { expr: each(`count_over_time(${firing}[${end - ringsBy + 1}s])`), eval_time: `${end}s`, exp_samples: samples(11) },
        { expr: firing, eval_time: `${end + 60}s`, exp_samples: [] },
      ],
      alert_rule_test: [
        said('HeadraceFlood', 'flood', 'More commands come to flood than it takes, most of them from the tenant greedy.'),
        said('HeadraceRowHeld', 'held', 'Commands of held wait for another transaction, which holds a row of stock.'),
      ],
    })

    expect(failures).toBe('')
    expect(alerts.map(({ alert }) => alert).filter((alert) => !stories.some(({ rings }) => rings === alert))).toEqual([
      'HeadraceEventsWait',
    ])
  })

  test('ring for events that have piled up for five minutes, and for a node that never gets through its start', () => {
    const steady = (series: string, value: number) => ({ series, values: `${value}+0x21` })
    const failures = played({
      input_series: [
        steady('headrace_info{job="apps",instance="a",app_name="shop"}', 1),
        ...['headrace_owner', 'headrace_has_owner'].map((name) => steady(`${name}{job="apps",instance="a"}`, 1)),
        steady('headrace_waiting_events{job="apps",instance="a"}', 20_000),
        steady('headrace_has_owner{job="apps",instance="b"}', 0),
      ],
      promql_expr_test: [
        {
          expr: 'sum by (alertname, node_name) (ALERTS{alertstate="firing"})',
          eval_time: '305s',
          exp_samples: [
            { labels: '{alertname="HeadraceEventsWait"}', value: 1 },
            { labels: '{alertname="HeadraceNodeDown",node_name="b"}', value: 1 },
          ],
        },
      ],
    })

    expect(failures).toBe('')
  })
})
