/** Runs three nodes and their PostgreSQL server on a simulated network, and injects faults while they are under load. */
import { setTimeout as pause } from 'node:timers/promises'
import pg from 'pg'
import { type Server, startPostgres } from '../../test/support/dev-servers/servers.ts'
import type { Sample } from '../harness.ts'
import { newPostgres } from '../servers/database.ts'
import { Group, names } from './group.ts'
import { fromCallers, Network, toHome, toNodes } from './network.ts'
import { orderDuring } from './orders.ts'

/** The duration of a node fault, in milliseconds. It is longer than the longest acceptable wait of a caller. */
export const lastsMs = 4_500

export const nodeFaults = ['killed', 'frozen', 'cut off from all', 'cut off from the nodes', 'cut off from PostgreSQL', 'drained'] as const
export const homeFaults = ['killed', 'silent', 'switched'] as const

export class Site {
  readonly #network: Network
  readonly #group: Group
  readonly #perSecond: number
  #server: Server

  private constructor(network: Network, group: Group, perSecond: number, server: Server) {
    this.#network = network
    this.#group = group
    this.#perSecond = perSecond
    this.#server = server
  }

  static async start(directory: string): Promise<Site> {
    const server = await newPostgres()
    const network = await Network.start(server)
    const group = await Group.start(directory, (name) => network.environments.get(name) ?? {})
    return new Site(network, group, await group.steadyRate(), server)
  }

  async injectNodeFault(role: 'owner' | 'standby', fault: (typeof nodeFaults)[number]): Promise<Sample> {
    const group = this.#group
    const name = (await group.roles())[role]
    const cut = async (...routes: string[]): Promise<void> => {
      await this.#network.send({ action: 'hold', routes })
      await pause(lastsMs)
      await this.#network.send({ action: 'heal', routes })
    }
    const stop = async (signal: NodeJS.Signals): Promise<void> => {
      const resume = group.signal(name, signal)
      await pause(lastsMs)
      if (signal === 'SIGSTOP') resume()
    }
    const injectFault = {
      'killed': () => stop('SIGKILL'),
      'frozen': () => stop('SIGSTOP'),
      'cut off from all': () => cut(...toHome([name]), ...toNodes(name), ...fromCallers(name)),
      'cut off from the nodes': () => cut(...toNodes(name)),
      'cut off from PostgreSQL': () => cut(...toHome([name])),
      'drained': () => group.drain(name),
    }[fault]
    const sample = await this.#measure(injectFault, fault === 'cut off from all' ? name : null)
    if (fault === 'killed') await group.startNode(name)
    return sample
  }

  /**
   * Injects a PostgreSQL outage. The outage is longer in each round, so that PostgreSQL returns at different points of
   * the nodes' timeouts and retry delays.
   */
  async injectHomeFault(fault: (typeof homeFaults)[number], round: number): Promise<Sample> {
    await this.#group.roles()
    const outageMs = 300 + 900 * (Math.max(0, round) % 5)
    const server = this.#server
    const standby = fault === 'switched' ? await startPostgres({ follows: server }) : null
    const sample = await this.#measure(async () => {
      if (standby !== null) await this.#switch(standby, outageMs)
      else if (fault === 'killed') await server.kill().then(() => pause(outageMs).then(() => server.restart()))
      else {
        server.pause()
        await pause(outageMs)
        server.resume()
      }
      return performance.now()
    }, null)
    if (standby !== null) await server.stop()
    return sample
  }

  /** Fails over to the PostgreSQL standby. The existing connections to the old server stay open, but never get another response. */
  async #switch(standby: Server, outageMs: number): Promise<void> {
    await this.#network.send({ action: 'hold', routes: toHome() })
    await this.#network.send({ action: 'forget', routes: toHome(), port: standby.port })
    await pause(outageMs)
    const written = await runQuery(this.#server, 'select pg_current_wal_flush_lsn() as value')
    while ((await runQuery(standby, `select pg_last_wal_replay_lsn() >= '${written}' as value`)) !== true) await pause(10)
    await runQuery(standby, 'select pg_promote() as value')
    this.#server = standby
    await this.#network.send({ action: 'heal', routes: toHome() })
  }

  /**
   * Sends orders while the fault is injected, and returns the longest wait. Callers use a proxy only for the node
   * `proxied`, because a proxy costs as much CPU time as a node.
   */
  async #measure(injectFault: () => Promise<unknown>, proxied: string | null): Promise<Sample> {
    const urls = names.map((name) => (name === proxied ? (this.#network.urls.get(name) as string) : this.#group.node(name).url))
    const count = async (): Promise<number> => Number(await runQuery(this.#server, 'select count(*) as value from orders'))
    const before = await count()
    const { worstMs, orders, failed } = await orderDuring(urls, this.#perSecond, injectFault)
    const written = (await count()) - before
    if (Object.keys(failed).length > 0 || written !== orders)
      throw new Error(`Of ${orders} orders ${written} are written. Failed: ${JSON.stringify(failed)}.`)
    return { value: worstMs, perSecond: this.#perSecond }
  }

  async close(): Promise<void> {
    await this.#group.close()
    await this.#network.close()
    await this.#server.stop()
  }
}

async function runQuery({ url }: Server, text: string): Promise<unknown> {
  const client = new pg.Client(url)
  await client.connect()
  try {
    return (await client.query<{ value: unknown }>(text)).rows[0]?.value
  } finally {
    await client.end()
  }
}
