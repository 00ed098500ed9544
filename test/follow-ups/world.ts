/** What surrounds an app in the tests of this folder: its databases, the service that it calls, and its nodes. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { fileURLToPath } from 'node:url'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { headrace, type Node, startNode } from '../cli/headrace.ts'
import { readServer } from '../crash/servers.ts'
import { afterTest, rowsOf, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

/** The engines of the app's databases. The first database is home. */
export const layouts = {
  'one SQLite file': ['sqlite'],
  'several SQLite files': ['sqlite', 'sqlite', 'sqlite'],
  'a SQLite file with servers': ['sqlite', 'postgres', 'mariadb'],
  PostgreSQL: ['postgres'],
} as const

export type Layout = keyof typeof layouts

/** Returns why a layout cannot run on this machine, or null if it can. */
export const layoutMissing = (layout: Layout): string | null =>
  layouts[layout].map((engine) => (engine === 'sqlite' ? null : serverMissing(engine))).find((why) => why !== null) ?? null

/** The row that an applied command has written. */
export interface Step {
  readonly id: string
  readonly kind: string
  readonly subject: string
}

/** A request that the service has received. */
export interface Call {
  readonly key: string
  readonly subject: string
  readonly attempt: number
  /** The process that has sent the request. */
  readonly pid: number
  /** The result of a query that `perform` ran before the request. */
  readonly queried?: number
}

type Environment = Readonly<Record<string, string>>

export class World {
  readonly dataDir = temporaryFolder()
  readonly calls: Call[] = []
  /** Returns the body of the service's response, or null for status 503. */
  respond: (call: Call) => Promise<object | null> | object | null = () => ({})
  // On a busy machine, the first handler of a new process can exceed the default timeout.
  readonly environment: Record<string, string> = { HEADRACE_HANDLER_TIMEOUT_MS: '10000' }
  readonly #app: string
  readonly #urls: readonly (string | null)[]

  static async create(app: 'seats' | 'jobs', layout: Layout, more: Environment = {}): Promise<World> {
    const urls = await Promise.all(layouts[layout].map(async (engine) => (engine === 'sqlite' ? null : newDatabase(engine))))
    const world = new World(fileURLToPath(new URL(`${app}.mjs`, import.meta.url)), urls)
    const environment = Object.assign(world.environment, more)
    environment['DATABASES'] = JSON.stringify(urls)
    environment['SERVICE_URL'] = await world.#startService()
    if (urls.some((url) => url !== null)) {
      const { code, stdout, stderr } = await headrace(['migrate', world.#app], { environment, cwd: world.dataDir })
      if (code !== 0) throw new Error(stdout + stderr)
    }
    return world
  }

  private constructor(app: string, urls: readonly (string | null)[]) {
    this.#app = app
    this.#urls = urls
  }

  async #startService(): Promise<string> {
    const server = createServer((request, response) => {
      const answer = async (body: string): Promise<void> => {
        const call = { ...JSON.parse(body), key: request.headers['idempotency-key'] } as Call
        this.calls.push(call)
        const result = await this.respond(call)
        response.writeHead(result === null ? 503 : 200, { connection: 'close' }).end(JSON.stringify(result))
      }
      // The caller may be killed in the middle of its request.
      text(request).then(answer, () => undefined)
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    afterTest(() => server.close().closeAllConnections())
    return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  }

  /** Runs `headrace start`. The node is killed at the end of the test. */
  async startNode(name = 'node', more: Environment = {}): Promise<Node> {
    const environment = { ...this.environment, HEADRACE_NODE_NAME: name, ...more }
    const node = await startNode(this.#app, this.dataDir, [], { environment, timeoutMs: 0 })
    afterTest(() => node.stop('SIGKILL'))
    return node
  }

  callsOf(subject: string): Call[] {
    return this.calls.filter((call) => call.subject === subject)
  }

  /** Reads rows with the engine's own client. `database` is an index into the layout. */
  async read<Row>(sql: string, database = 0): Promise<Row[]> {
    const url = this.#urls[database] ?? null
    return url === null ? rowsOf<Row>(join(this.dataDir, `db${database}.sqlite`), sql) : readServer<Row>(url, sql)
  }

  /** Returns the steps in the order in which their commands were accepted. */
  steps(database = 0): Promise<Step[]> {
    return this.read<Step>('select id, kind, subject from step order by place', database)
  }
}
