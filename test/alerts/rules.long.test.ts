/**
 * Tests the rules of docs/alerts.yml with their real durations, in `promtool`. Each story (a test scenario) is a
 * separate app, and all stories share one Prometheus job. The time series are synthetic. `problems.long.test.ts` checks
 * that real nodes report such series.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { parse } from 'yaml'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'

const file = join(root, 'docs/alerts.yml')
const missing = serverMissing('prometheus')

/** These times are in seconds. A problem begins just after a scrape, which is the worst case for detection. */
const scrapeEvery = 15
const begin = 16
const end = 121
const last = 195
/**
 * The time by which an alert must fire: one minute after the problem begins, minus a margin. The rules are evaluated
 * every 5 seconds, so a real evaluation can lag behind a scrape, but promtool evaluates immediately after the scrape.
 */
const ringsBy = begin + 60 - 6

/** The metric values that a node reports, by series name. Null if the node does not respond. */
type Scrape = Readonly<Record<string, number>> | null
type Nodes = Readonly<Record<string, Scrape>>

interface Story {
  readonly name: string
  readonly rings: string | null
  /** The labels that the alert has in addition to the app's labels. */
  readonly labels?: string
  readonly isAlone?: true
  /** Returns the nodes whose metrics differ from the healthy state, `seconds` after the problem began. */
  during(seconds: number): Nodes
}

const upOf = (name: string): string => `headrace_node_up{node_name="${name}"}`
const storageProblem = (kind: string): string => `headrace_storage_trouble{trouble="${kind}"}`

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
/** Returns the metrics for the symptoms that callers see whenever the owner cannot write. */
const symptoms = (seconds: number): Scrape => ({
  headrace_ready: 0,
  headrace_batch_age_seconds: seconds,
  headrace_oldest_waiting_age_seconds: seconds,
  headrace_refused_commands_per_second: 50,
  headrace_oldest_unparked_age_seconds: seconds,
  headrace_http_failing_seconds: seconds,
})
/**
 * Simulates a failover during the problem. The current owner reports the metrics that `more` returns. About halfway
 * through, node `b` takes over, and one scrape finds no owner.
 */
const overTakeOver =
  (more: (seconds: number) => Scrape) =>
  (seconds: number): Nodes =>
    seconds < 59 ? { a: owner('a', more(seconds)) } : { a: standby('a'), b: seconds < 74 ? standby('b') : owner('b', more(seconds - 60)) }
const misses = { [upOf('c')]: 0 }
const cDown = { rings: 'HeadraceNodeDown', labels: ',node_name="c"' }
const partitionReady = 'headrace_partition_ready{app_partition="1"}'
const unread = 'headrace_queue_unread_messages{topic="orders",group="mail"}'
const mail = ',topic="orders",group="mail"'

const stories: readonly Story[] = [
  { name: 'idle', rings: null, during: () => ({}) },
  {
    name: 'broken-file-after-a-stop',
    ...cDown,
    during: () => ({ a: owner('a', {}, ['a', 'b']), b: standby('b', {}, ['a', 'b']), c: null }),
  },
  {
    name: 'rolling-restart',
    rings: null,
    // Each node in turn is down for one scrape, and is still starting at the next scrape. The other nodes list the node the whole time.
    during: (seconds) => ({ ['cba'[Math.floor(seconds / 30)] ?? 'none']: seconds % 30 < 15 ? null : edgeOnly }),
  },
  { name: 'restarted-alone', rings: null, isAlone: true, during: (seconds) => (seconds < 15 ? { a: null } : {}) },
  { name: 'one-bad-moment', rings: null, during: (seconds) => (seconds < 15 ? all({ ...symptoms(14), [storageProblem('away')]: 1 }) : {}) },
  {
    name: 'dead-over-a-deploy',
    ...cDown,
    during: (seconds) => ({ a: owner('a', seconds < 30 ? misses : {}, ['a', 'b']), b: standby('b', {}, ['a', 'b']), c: null }),
  },
  { name: 'dead', ...cDown, during: () => ({ a: owner('a', misses), b: standby('b', misses), c: null }) },
  { name: 'frozen-edge', ...cDown, during: () => ({ c: null }) },
  { name: 'broken-file', ...cDown, during: (seconds) => ({ a: owner('a', misses), c: seconds < 30 ? edgeOnly : null }) },
  {
    name: 'cut-from-owner',
    ...cDown,
    during: (seconds) => ({ c: standby('c', { ...edgeOnly, headrace_http_failing_seconds: seconds }) }),
  },
  {
    name: 'cut-from-home',
    ...cDown,
    during: (seconds) => ({ a: owner('a', misses), c: standby('c', { headrace_home_silent_seconds: seconds }) }),
  },
  { name: 'partition-moves', rings: null, during: (seconds) => all({ [partitionReady]: Number(seconds >= 15) }) },
  { name: 'partition-unowned', rings: 'HeadracePartitionDown', labels: ',app_partition="1"', during: () => all({ [partitionReady]: 0 }) },
  { name: 'shard-away', rings: 'HeadraceDatabaseAway', during: () => all({ [partitionReady]: 0 }, { [storageProblem('away')]: 1 }) },
  { name: 'all-dead', rings: 'HeadraceNoOwner', during: () => ({ a: null, b: null, c: null }) },
  { name: 'nobody-takes-over', rings: 'HeadraceNoOwner', during: () => all(edgeOnly, { headrace_owner: 0 }) },
  { name: 'frozen-owner-alone', rings: 'HeadraceNoOwner', isAlone: true, during: () => ({ a: edgeOnly }) },
  {
    name: 'home-away',
    rings: 'HeadraceDatabaseAway',
    during: (seconds) => all({ ...symptoms(seconds), ...edgeOnly, headrace_home_silent_seconds: seconds }),
  },
  { name: 'full', rings: 'HeadraceDiskFull', during: (seconds) => all(symptoms(seconds), { [storageProblem('full')]: 1 }) },
  { name: 'locked', rings: 'HeadraceDatabaseLocked', during: (seconds) => all(symptoms(seconds), { [storageProblem('locked')]: 1 }) },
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
    during: () => ({ a: owner('a', misses), c: standby('c', { [storageProblem('crowded')]: 1 }) }),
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
      'headrace_rate_limited_commands_per_second': 5,
      'headrace_oldest_unparked_age_seconds': seconds,
      'headrace_oldest_waiting_age_seconds': seconds,
      'headrace_tenant_commands_per_second{tenant="greedy",answer="refused"}': 40,
      'headrace_tenant_commands_per_second{tenant="modest",answer="taken"}': 3,
    })),
  },
  {
    name: 'limited',
    rings: 'HeadraceRateLimited',
    during: overTakeOver(() => ({
      'headrace_rate_limited_commands_per_second': 4,
      'headrace_tenant_commands_per_second{tenant="greedy",answer="refused"}': 4,
      'headrace_tenant_commands_per_second{tenant="large",answer="taken"}': 300,
    })),
  },
  { name: 'waiting', rings: 'HeadraceNoOutcomes', during: overTakeOver((seconds) => ({ headrace_oldest_waiting_age_seconds: seconds })) },
  { name: 'stuck-batch', rings: 'HeadraceNoOutcomes', during: (seconds) => all({}, { ...symptoms(seconds), headrace_ready: 1 }) },
  {
    name: 'failing',
    rings: 'HeadraceNoOutcomes',
    during: (seconds) => all({ headrace_http_failing_seconds: seconds }),
  },
  { name: 'unready', rings: 'HeadraceTakesNoCommands', during: (seconds) => all(symptoms(seconds)) },
  {
    name: 'dead-letter',
    rings: 'HeadraceDeadLetters',
    during: overTakeOver((seconds) => ({
      headrace_dead_letters: 1,
      headrace_parked_commands: 4,
      headrace_waiting_commands: 5,
      headrace_oldest_unparked_age_seconds: 0.1,
      headrace_oldest_waiting_age_seconds: seconds,
    })),
  },
  {
    name: 'counted-late',
    rings: 'HeadraceDeadLetters',
    during: (seconds) => all({}, { headrace_dead_letters: Number(seconds < 59 || seconds >= 74) }),
  },
  { name: 'log', rings: 'HeadraceLogUnread', during: (seconds) => all({}, { headrace_log_trouble_seconds: seconds }) },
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
    name: 'paused',
    rings: 'HeadracePerformPaused',
    during: overTakeOver(() => ({ headrace_perform_paused: 1, headrace_follow_up_late_seconds: 900 })),
  },
  { name: 'late', rings: 'HeadraceFollowUpsLate', during: overTakeOver(() => ({ headrace_follow_up_late_seconds: 61 })) },
  { name: 'late-for-a-moment', rings: null, during: (seconds) => all({}, { headrace_follow_up_late_seconds: seconds < 15 ? 900 : 59 }) },
  {
    name: 'in-doubt',
    rings: 'HeadraceTransactionsInDoubt',
    during: (seconds) => all({}, { headrace_oldest_doubt_age_seconds: 60 + seconds }),
  },
]

/** Builds the input series for promtool. `at` returns the scrape targets and their metrics at a given second. */
function scraped(job: string, app: string, everySeconds: number, at: (second: number) => Nodes): { series: string; values: string }[] {
  const scrapes = Array.from({ length: last / everySeconds + 1 }, (_, index) => at(index * everySeconds))
  return [...new Set(scrapes.flatMap((nodes) => Object.keys(nodes)))].flatMap((node) => {
    const nodeScrapes = scrapes.map(
      (nodes): NonNullable<Scrape> => (node in nodes ? { up: Number(nodes[node] !== null), ...nodes[node] } : {}),
    )
    return [...new Set(nodeScrapes.flatMap((each) => Object.keys(each)))].map((name) => {
      const [metric, labels = '}'] = name.replace('APP', app).split('{')
      const series = `${metric}{job="${job}",instance="${app}-${node}"${labels === '}' ? '' : ','}${labels}`
      return { series, values: nodeScrapes.map((each) => each[name] ?? 'stale').join(' ') }
    })
  })
}

function seriesOf({ name, isAlone, during }: Story): { series: string; values: string }[] {
  const healthy: Nodes = isAlone ? { a: single() } : all({})
  return scraped('apps', name, scrapeEvery, (time) => ({ ...healthy, ...(time >= begin && time < end ? during(time - begin) : {}) }))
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

test('each alert has a one-sentence action, and is listed in the monitoring documentation', () => {
  const page = readFileSync(join(root, 'docs/operate/monitoring.md'), 'utf8')
  for (const { alert, annotations } of alerts) {
    expect(annotations.action, alert).toMatch(/^[A-Z][^.]+\.$/)
    expect(page).toContain(`\`${alert}\``)
  }
})

describe.skipIf(missing !== null)(`the alert rules${skipSuffix(missing)}`, () => {
  test('are valid', () => {
    expect(promtool('check', 'rules', '--lint-fatal', file)).toBe('')
  })

  test('fire one alert per problem within a minute and until it ends, and no alert for harmless events', () => {
    const firing = 'ALERTS{alertstate="firing"}'
    const each = (expr: string): string => `sum without (alertstate, severity, job) (${expr})`
    const samples = (value: number) =>
      stories.flatMap(({ name, rings, labels = '' }) =>
        rings === null ? [] : [{ labels: `{alertname="${rings}",app_name="${name}"${labels}}`, value }],
      )
    const expectedAlert = (alertname: string, app: string, summary: string, severity = 'warning') => ({
      eval_time: `${ringsBy}s`,
      alertname,
      exp_alerts: [{ exp_labels: { job: 'apps', app_name: app, severity }, exp_annotations: { summary, action: actionOf(alertname) } }],
    })
    const failures = played({
      input_series: stories.flatMap(seriesOf),
      promql_expr_test: [
        { expr: each(`max_over_time(${firing}[10m])`), eval_time: `${last}s`, exp_samples: samples(1) },
        // The alert must fire at every evaluation, from its deadline until the end of the problem.
        { expr: each(`count_over_time(${firing}[${end - ringsBy + 1}s])`), eval_time: `${end}s`, exp_samples: samples(11) },
        { expr: firing, eval_time: `${end + 60}s`, exp_samples: [] },
      ],
      alert_rule_test: [
        expectedAlert(
          'HeadraceFlood',
          'flood',
          'The app flood receives more commands than it can accept, most of them from the tenant greedy.',
        ),
        expectedAlert(
          'HeadraceRateLimited',
          'limited',
          'A rate limit of limited refuses commands, most of them from the tenant greedy.',
          'info',
        ),
        expectedAlert('HeadraceRowHeld', 'held', 'Commands of held wait for another transaction, which has locked a row of stock.'),
      ],
    })

    expect(failures).toBe('')
    expect(alerts.map(({ alert }) => alert).filter((alert) => !stories.some(({ rings }) => rings === alert))).toEqual([
      'HeadraceEventsWait',
      'HeadraceLimitNear',
      'HeadracePerformFails',
    ])
  })

  /**
   * Runs each case in promtool, with the metrics `before` in the first half of the time and `after` in the second half.
   * Checks that exactly the listed alerts have fired, and that they still fire at the end. Returns promtool's failures.
   */
  function firedAlerts(
    everySeconds: number,
    cases: Readonly<Record<string, [before: Nodes, after: (seconds: number) => Nodes, ...rings: string[]]>>,
  ) {
    const exp_samples = Object.entries(cases).flatMap(([job, [, , ...rings]]) =>
      rings.map((name) => ({ labels: `{job="${job}",alertname="Headrace${name}"}`, value: 1 })),
    )
    return played({
      interval: `${everySeconds}s`,
      input_series: Object.entries(cases).flatMap(([job, [before, after]]) =>
        scraped(job, job, everySeconds, (second) => (second < 90 ? before : after(second - 90))),
      ),
      promql_expr_test: ['max_over_time(ALERTS{alertstate="firing"}[10m])', 'ALERTS{alertstate="firing"}'].map((alerts) => ({
        expr: `sum by (job, alertname) (${alerts})`,
        eval_time: `${last}s`,
        exp_samples,
      })),
    })
  }

  test('fire a critical alert even while a less severe alert is firing', () => {
    const lesser = {
      RateLimited: { headrace_rate_limited_commands_per_second: 2 },
      Flood: { headrace_refused_commands_per_second: 2 },
      RowHeld: { 'headrace_held_row_age_seconds{table="stock"}': 60 },
      DeadLetters: { headrace_dead_letters: 1, headrace_parked_commands: 1 },
    }
    const withLesserAlert = (
      name: keyof typeof lesser,
      series: string,
      value: number,
      rings: string,
    ): Parameters<typeof firedAlerts>[1][string] => [
      { a: single(lesser[name]) },
      () => ({ a: single({ ...lesser[name], [series]: value }) }),
      name,
      rings,
    ]

    expect(
      firedAlerts(scrapeEvery, {
        'flood-failing': withLesserAlert('Flood', 'headrace_http_failing_seconds', 60, 'NoOutcomes'),
        'limited-waiting': withLesserAlert('RateLimited', 'headrace_oldest_waiting_age_seconds', 60, 'NoOutcomes'),
        'held-unready': withLesserAlert('RowHeld', 'headrace_ready', 0, 'TakesNoCommands'),
        'held-failing': withLesserAlert('RowHeld', 'headrace_http_failing_seconds', 60, 'NoOutcomes'),
        'held-stuck': withLesserAlert('RowHeld', 'headrace_batch_age_seconds', 60, 'NoOutcomes'),
        'held-waiting': withLesserAlert('RowHeld', 'headrace_oldest_unparked_age_seconds', 60, 'NoOutcomes'),
        'dead-waiting': withLesserAlert('DeadLetters', 'headrace_oldest_unparked_age_seconds', 60, 'NoOutcomes'),
      }),
    ).toBe('')
  })

  test('fire when scrape targets vanish or are replaced, but not when a node leaves and its target is removed', () => {
    const two = { a: owner('a', {}, ['a', 'b']), b: standby('b', {}, ['a', 'b']) }

    expect(
      firedAlerts(scrapeEvery, {
        dropped: [{ a: single() }, () => ({}), 'NoOwner'],
        moved: [{ a: single() }, () => ({ d: null }), 'NoOwner'],
        deployed: [all({}), () => ({ ...two, d: null }), 'NodeDown'],
        left: [all({}), (seconds) => (seconds < 15 ? { ...two, c: null } : two)],
      }),
    ).toBe('')
  })

  test.each([15, 5, 1])('fire no alert for a few seconds of failed requests, with a scrape every %i s', (every) => {
    const blip = (seconds: number): Nodes => ({ a: single({ headrace_http_failing_seconds: seconds < 23 ? Math.min(seconds + 1, 8) : 0 }) })

    expect(firedAlerts(every, { blip: [{ a: single() }, blip] })).toBe('')
  })

  test('fire while usage stays near a limit, even if a new owner has no forecast yet, but not for a brief peak', () => {
    const series = (name: string, labels: string, values: string) => ({ series: `${name}{job="apps",instance="a"${labels}}`, values })
    const firing = (eval_time: string, isFiring: boolean) => ({
      expr: 'sum by (alertname, app_name, limit) (ALERTS{alertstate="firing",limit!=""})',
      eval_time,
      exp_samples: isFiring ? [{ labels: '{alertname="HeadraceLimitNear",app_name="shop",limit="outcomesMax"}', value: 1 }] : [],
    })
    const failures = played({
      interval: '30s',
      input_series: [
        series('headrace_info', ',app_name="shop"', '1+0x90'),
        ...['headrace_owner', 'headrace_has_owner'].map((name) => series(name, '', '1+0x90')),
        series('headrace_limit_near', ',limit="outcomesMax"', '1+0x5 0+0x84'),
        // A full disk has a separate alert, so it must not also trigger HeadraceLimitNear.
        series('headrace_storage_trouble', ',trouble="full"', '1+0x5 0+0x84'),
        series('headrace_limit_near', ',limit="disk"', '1+0x5 0+0x84'),
        series('headrace_limit_near', ',limit="eventsMax"', '1 0+0x89'),
      ],
      promql_expr_test: [firing('90s', true), firing('34m', true), firing('40m', false)],
    })

    expect(failures).toBe('')
  })

  test('fire for a command whose calls of perform all fail, but not while some calls succeed', () => {
    const series = (name: string, labels: string, values: string) => ({ series: `${name}{job="apps",instance="a"${labels}}`, values })
    const calls = (command: string, outcome: string, values: string) =>
      series('headrace_perform_calls_total', `,command="${command}",outcome="${outcome}"`, values)
    const failures = played({
      input_series: [
        series('headrace_info', ',app_name="shop"', '1+0x24'),
        ...['headrace_owner', 'headrace_has_owner'].map((name) => series(name, '', '1+0x24')),
        calls('charge', 'ok', '50+0x24'),
        calls('charge', 'perform-failed', '1+1x24'),
        calls('mail', 'ok', '1+1x24'),
        calls('mail', 'handler-timeout', '1+1x24'),
      ],
      promql_expr_test: [
        {
          expr: 'sum by (alertname, command) (ALERTS{alertstate="firing"})',
          eval_time: '345s',
          exp_samples: [{ labels: '{alertname="HeadracePerformFails",command="charge"}', value: 1 }],
        },
      ],
    })

    expect(failures).toBe('')
  })

  test('fire for a backlog of events that lasts five minutes, and for a node that never finishes starting', () => {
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
