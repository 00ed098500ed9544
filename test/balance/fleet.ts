/** Test fixtures: several nodes of one app that share a PostgreSQL home, a balancer in front of the nodes, and a load generator. */
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { Agent } from 'undici'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { freePort } from '../support/dev-servers/servers.ts'
import { get, type Node, type CliProcess, spawnHeadrace, startNode } from '../cli/headrace.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

const notesApp = fileURLToPath(new URL('../process/postgres-app.mjs', import.meta.url))
/** The table has no primary key, so a command that is applied twice shows up as a duplicate row. */
const schema = 'create table if not exists note (id text not null, n bigint not null)'
/** The maximum lifetime of a process that a test starts, in milliseconds. */
export const timeoutMs = 1_800_000

export interface GroupNode {
  /** The node's name in the node list. A node gets a new name each time it starts. */
  readonly name: string
  readonly node: Node
  readonly port: number
}

export class Fleet {
  readonly #database: string
  readonly #app: string
  readonly #balancers: CliProcess[] = []

  private constructor(database: string, app: string) {
    this.#app = app
    this.#database = database
  }

  static async open(app = notesApp): Promise<Fleet> {
    const fleet = new Fleet(await newDatabase('postgres'), app)
    const participant = await postgres('notes', { url: fleet.#database, schema }).connect()
    await participant.migrate()
    await participant.close()
    return fleet
  }

  /** Starts a node. If a balancer is running, resolves once the balancer routes requests to the node. */
  async join(port?: number): Promise<GroupNode> {
    const chosen = port ?? (await freePort())
    const options = { environment: { NOTES_URL: this.#database }, timeoutMs }
    const node = await startNode(
      this.#app,
      join(temporaryFolder(), 'data'),
      ['--port', String(chosen), '--drain-delay-ms', '1000'],
      options,
    )
    afterTest(() => node.stop('SIGKILL'))
    // A node reports its address only after it starts listening, so it may appear in the node list a moment later.
    const name = await pollUntilDefined(async () => {
      const { nodes = [] } = (await get(`${node.url}/admin/nodes`)).body as { nodes?: { name: string; url: string; state: string }[] }
      return nodes.find(({ url, state }) => url === node.url && state === 'ready')?.name
    })
    await this.#waitForBalancerState(name, 'ready')
    return { name, node, port: chosen }
  }

  /** Drains the node, so that new requests go to other nodes, and then stops the node. */
  async leave({ name, node }: GroupNode): Promise<void> {
    // Retry, because the drain request is refused while the other nodes appear to be down. That can happen on a busy machine.
    await pollUntilDefined(async () => (await fetchAdmin(`${node.url}/admin/nodes/${name}/drain`, { method: 'POST' })).ok || undefined)
    await this.#waitForBalancerState(name, 'draining')
    const { code, stderr } = await node.stop()
    if (code !== 0) throw new Error(`${name} ended with ${code}:\n${stderr}`)
  }

  async #waitForBalancerState(name: string, state: string): Promise<void> {
    for (const balancer of this.#balancers) await balancer.line(new RegExp(`"name":"${name}","url":"[^"]*","state":"${state}"`))
  }

  /** Starts `headrace balance`, and returns the balancer's URL. */
  async balance(program: 'haproxy' | 'nginx', { node }: GroupNode): Promise<string> {
    const port = await freePort()
    const running = spawnHeadrace(['balance', '--with', program, '--node', node.url, '--port', String(port), '--json'], { timeoutMs })
    afterTest(() => running.child.kill())
    await running.line(/"event":"ready"/)
    this.#balancers.push(running)
    return `http://127.0.0.1:${port}`
  }

  /** Returns the ids of all applied commands. An id appears once for each time that its command was applied. */
  async applied(): Promise<string[]> {
    const participant = await postgres('notes', { url: this.#database, schema }).connect()
    const rows = await participant.reader.sql`select id from note`
    await participant.close()
    return rows.map(({ id }) => String(id))
  }
}

/** Calls `probe` until it returns a value other than undefined. The only time limit is the test's timeout. */
async function pollUntilDefined<T>(probe: () => Promise<T | undefined>): Promise<T> {
  for (;;) {
    const result = await probe()
    if (result !== undefined) return result
    await pause(pollIntervalMs)
  }
}

/** The interval between two polls of a node, in milliseconds. */
const pollIntervalMs = 100
/** The pause between two commands of the same client, in milliseconds. */
const clientPauseMs = 10

/** A load generator. Each client sends commands one after the other, over keep-alive connections. */
export class Load {
  readonly committed: string[] = []
  /** The requests that received no outcome, each with the reason. */
  readonly failed: string[] = []
  readonly #agent: Agent
  readonly #clients: Promise<void>[]
  readonly #waiting = new Set<() => void>()
  #stopped = false

  constructor(url: string, clients = 16) {
    this.#agent = new Agent({ connections: clients, pipelining: 1, headersTimeout: 120_000 })
    this.#clients = Array.from({ length: clients }, (_, client) => this.#send(url, client))
  }

  async #send(url: string, client: number): Promise<void> {
    for (let count = 0; !this.#stopped; count++) {
      const id = `${new URL(url).port}-${client}-${count}`
      try {
        const { statusCode, body } = await this.#agent.request({
          origin: url,
          path: '/commands/note.add',
          method: 'POST',
          headers: { 'content-type': 'application/json', 'idempotency-key': id },
          body: '{}',
        })
        const text = await body.text()
        if (statusCode === 200 && text.includes('"committed"')) this.committed.push(id)
        else this.failed.push(`${id}: ${statusCode} ${text}`)
      } catch (error) {
        this.failed.push(`${id}: ${String(error)}`)
      }
      for (const checkProgress of this.#waiting) checkProgress()
      // The pause is short enough that requests arrive during every phase of a change to the nodes.
      await pause(clientPauseMs)
    }
  }

  /** Resolves when `count` more commands have committed. Rejects if any request fails. */
  progress(count: number): Promise<void> {
    const goal = this.committed.length + count
    return new Promise((resolve, reject) => {
      const checkProgress = (): void => {
        if (this.committed.length < goal && this.failed.length === 0) return
        this.#waiting.delete(checkProgress)
        if (this.failed.length === 0) resolve()
        else reject(new Error(this.failed.join('\n')))
      }
      this.#waiting.add(checkProgress)
      checkProgress()
    })
  }

  async stop(): Promise<void> {
    this.#stopped = true
    await Promise.all(this.#clients)
    await this.#agent.close()
  }
}
