/**
 * Runs real nodes under a light load, and a real Prometheus with the rules of docs/alerts.yml. The durations in the
 * rules are shortened, so that alerts fire sooner.
 */
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import pg from 'pg'
import { expect } from 'vitest'
import { pause } from '../../src/std/async/backoff.ts'
import { freePort, type Server, startPostgres, startPrometheus } from '../support/dev-servers/servers.ts'
import { headrace, type Node, startNode } from '../cli/headrace.ts'
import { partsOf } from '../process/processes.ts'
import { root } from '../structure/tree.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { poll } from '../support/concurrent.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))

/**
 * Returns the alert rules, sped up by the factor `times`. Divides every duration, and every threshold above one second
 * for a `_seconds` metric.
 */
const rules = (times: number): string =>
  readFileSync(join(root, 'docs/alerts.yml'), 'utf8')
    .replace(/\b(\d+)s\b/g, (_, seconds) => `${(Number(seconds) * 1_000) / times}ms`)
    .replace(/(_seconds\b[^>]*> )([2-9]|\d\d+)\b/g, (_, before, seconds) => `${before}${Number(seconds) / times}`)

export interface StackOptions {
  /** The number of nodes, which share a PostgreSQL database. By default, a single node runs on SQLite. */
  readonly nodes?: number
  readonly dataDir?: string
  readonly flags?: readonly string[]
  readonly hasEvents?: boolean
  /**
   * The factor by which the alert rules and the scrapes are sped up. Default: 5. At that speed, a node cannot restart
   * before an alert fires.
   */
  readonly times?: number
}

export interface Member {
  readonly name: string
  readonly operationsPort: number
  /** The path of a file. While this file exists, the app throws when it is loaded. */
  readonly brokenBy: string
  node: Node
}

export function processesOf({ node }: Member): number[] {
  const pid = node.child.pid as number
  return [pid, ...partsOf(pid, 'owner'), ...partsOf(pid, 'reader')]
}

export class MonitoredStack {
  readonly members: Member[] = []
  readonly folder = temporaryFolder()
  readonly eventsFile = join(this.folder, 'events.sqlite')
  postgres: Server | null = null
  readonly #options: StackOptions
  readonly #times: number
  #prometheus = ''

  private constructor(setting: StackOptions) {
    this.#options = setting
    this.#times = setting.times ?? 5
  }

  scaledMs(seconds: number): number {
    return (seconds * 1_000) / this.#times
  }

  /** Starts the nodes and Prometheus, and resolves when Prometheus has seen all nodes. The first node is the owner. */
  static async open(setting: StackOptions): Promise<MonitoredStack> {
    const stack = new MonitoredStack(setting)
    const { members, folder } = stack
    const ports = await Promise.all(Array.from({ length: setting.nodes ?? 1 }, () => freePort()))
    const targets = ports.map((port) => `127.0.0.1:${port}`)
    if (setting.nodes !== undefined) await stack.#startPostgres()
    for (const [place, operationsPort] of ports.entries()) {
      const member = { name: `node-${place + 1}`, operationsPort, brokenBy: join(folder, `broken-${place}`) }
      members.push({ ...member, node: await stack.#startNode(member) })
    }
    const scrapeMs = stack.scaledMs(15)
    const prometheus = await startPrometheus({ rules: rules(stack.#times), targets, scrapeMs, scrapeTimeoutMs: scrapeMs })
    afterTest(() => prometheus.stop())
    stack.#prometheus = prometheus.url
    await poll(() => stack.#query('headrace:node'), { timeout: 60_000 }).toHaveLength(members.length)
    stack.keepSending('counter.add', { name: 'hot' }, 250)
    return stack
  }

  get first(): Member {
    return this.members[0] as Member
  }

  get last(): Member {
    return this.members.at(-1) as Member
  }

  async #startPostgres(): Promise<void> {
    const postgres = await startPostgres({ maxConnections: 40 })
    afterTest(() => postgres.stop())
    this.postgres = postgres
    // The app's role is not a superuser, because superusers have reserved connections and can see more than ordinary roles.
    await (await this.session('postgres')).query('create role app login; alter database postgres owner to app')
    expect(await headrace(['migrate', app], { environment: { COUNTERS_URL: this.#urlOf('app') } })).toMatchObject({ code: 0 })
  }

  #urlOf(role: string): string {
    return (this.postgres as Server).url.replace('//postgres@', `//${role}@`)
  }

  async session(role = 'app'): Promise<pg.Client> {
    const client = new pg.Client(this.#urlOf(role)).on('error', () => {})
    await client.connect()
    afterTest(() => client.end())
    return client
  }

  async #startNode({ name, operationsPort, brokenBy }: Omit<Member, 'node'>): Promise<Node> {
    const { dataDir = join(this.folder, 'data'), flags = [], hasEvents } = this.#options
    const environment = {
      HEADRACE_NODE_NAME: name,
      BROKEN_BY: brokenBy,
      ...(this.postgres === null ? {} : { COUNTERS_URL: this.#urlOf('app') }),
      ...(hasEvents ? { EVENTS_FILE: this.eventsFile } : {}),
    }
    const node = await startNode(app, dataDir, ['--operations-port', String(operationsPort), ...flags], { environment, timeoutMs: 600_000 })
    afterTest(() => node.stop('SIGKILL'))
    return node
  }

  /** Restarts a node that has exited, on the same operations port. */
  async restart(member: Member, name = member.name): Promise<void> {
    member.node = await this.#startNode({ ...member, name })
  }

  /** Sends a command to the first node, and ignores the response. */
  async send(command: string, input: unknown, tenant = 'modest'): Promise<void> {
    const headers = { 'content-type': 'application/json', 'idempotency-key': randomUUID(), 'x-tenant': tenant, 'prefer': 'wait=1' }
    const options = { method: 'POST', headers, body: JSON.stringify(input), signal: AbortSignal.timeout(3_000) }
    await fetch(`${this.first.node.url}/commands/${command}`, options)
      .then((response) => response.text())
      .catch(() => undefined)
  }

  /** Sends a command repeatedly. Returns a function that stops sending. */
  keepSending(command: string, input: unknown, pauseMs: number, tenant?: string): () => Promise<void> {
    let isSending = true
    const sending = (async () => {
      for (; isSending; await pause(pauseMs)) await this.send(command, input, tenant)
    })()
    const end = (): Promise<void> => {
      isSending = false
      return sending
    }
    afterTest(end)
    return end
  }

  async #get<Data>(path: string): Promise<Data> {
    return ((await (await fetch(`${this.#prometheus}/api/v1/${path}`)).json()) as { data: Data }).data
  }

  async #query(query: string) {
    type Series = { metric: Record<string, string>; values?: [number, string][] }
    return (await this.#get<{ result: Series[] }>(`query?query=${encodeURIComponent(query)}`)).result
  }

  /** Returns the alerts that are currently firing, each as `name: summary`. */
  async firing(): Promise<string[]> {
    type Alert = { state: string; labels: Record<string, string>; annotations: Record<string, string> }
    const { alerts } = await this.#get<{ alerts: Alert[] }>('alerts')
    return alerts.flatMap(({ state, labels, annotations }) =>
      state === 'firing' ? `${labels['alertname']}: ${annotations['summary']}` : [],
    )
  }

  /** Returns the names of all alerts that have fired. A name appears once for each time that the alert started firing. */
  async firedAlerts(): Promise<string[]> {
    // An alert that resolves and then fires again has a new start time in ALERTS_FOR_STATE.
    const begun = await this.#query('ALERTS_FOR_STATE[1h]')
    return (await this.#query('ALERTS{alertstate="firing"}[1h]')).flatMap(
      ({ metric: { __name__, alertstate: _, ...labels }, values = [] }) => {
        const its = begun.find(({ metric }) => Object.entries(labels).every(([name, value]) => metric[name] === value))
        const beginnings = new Map(its?.values)
        return [...new Set(values.map(([at]) => beginnings.get(at)))].map(() => labels['alertname'] as string)
      },
    )
  }
}
