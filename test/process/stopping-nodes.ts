/** Runs nodes of `stopping-app.mjs`, and reads their logs. */
import { randomUUID } from 'node:crypto'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { signalIfRunning } from '../../src/tools/dev-servers/signals.ts'
import { startPostgres } from '../support/dev-servers/servers.ts'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { get, headrace, type Node, post, startNode, temporaryFolder } from '../cli/headrace.ts'
import { onFinished, poll } from '../support/concurrent.ts'

const appFile = fileURLToPath(new URL('stopping-app.mjs', import.meta.url))

export interface LogLine {
  readonly level?: number
  readonly msg?: string
  readonly event?: string
  readonly graceful?: boolean
}

/** Throws if the node has printed anything but JSON, on either stream. */
export const logOf = (node: Node): LogLine[] =>
  node
    .output()
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => JSON.parse(line) as LogLine)

export const warningsOf = (node: Node): string[] => logOf(node).flatMap(({ level = 0, msg = '' }) => (level >= 40 ? [msg] : []))

/** Returns the names of the nodes that own something, once for each partition. */
export async function ownersSeenBy({ url }: Node): Promise<string[]> {
  const nodes = (await get(`${url}/admin/nodes`)).body['nodes'] as { name: string; state: string; owner: boolean; partitions?: number[] }[]
  return nodes.flatMap(({ name, state, owner, partitions = [0] }) => (owner && state !== 'gone' ? partitions.map(() => name) : [])).sort()
}

export async function createSite(home: 'SQLite' | 'PostgreSQL', settings: Readonly<Record<string, string>>) {
  const folder = temporaryFolder()
  const server = home === 'PostgreSQL' ? await startPostgres({ maxPreparedTransactions: 0 }) : undefined
  const proxy = server && (await TcpProxy.to(server.port))
  const [slowFile, hungFile] = [join(folder.path, 'slow'), join(folder.path, 'hung')]
  const url = server?.url.replace(`:${server.port}/`, `:${proxy?.port}/`) ?? ''
  const environment = { DATABASE_URL: url, SLOW_FILE: slowFile, HUNG_FILE: hungFile, HEADRACE_DATA_DIR: folder.path, ...settings }
  const nodes: Node[] = []
  onFinished(async ({ task }) => {
    if (task.result?.state === 'fail') console.error(nodes.map((node) => node.output()).join('\n'))
    for (const { child } of nodes) if (child.exitCode === null && child.signalCode === null) signalIfRunning(child.pid as number, 'SIGKILL')
    await Promise.all(nodes.map(({ ended }) => ended))
    await proxy?.close()
    await server?.stop()
    folder.drop()
  })
  if (server !== undefined) await headrace(['migrate', appFile], { environment })
  return {
    proxy,
    slowFile,
    environment,
    async start(name: string, args: readonly string[] = [], more: Readonly<Record<string, string>> = {}): Promise<Node> {
      const options = { environment: { ...environment, HEADRACE_NODE_NAME: name, ...more } }
      const node = await startNode(appFile, folder.path, ['--log-level', 'info', ...args], options)
      nodes.push(node)
      return node
    },
    /** Resolves when the handler hangs, with the status that its caller will get. */
    async hang(nodeUrl: string, blocks = false): Promise<{ readonly status: Promise<number | 'no response'> }> {
      const status = post(nodeUrl, 'hang', randomUUID(), { key: 'a', blocks }).then(
        (response) => response.status,
        () => 'no response' as const,
      )
      await poll(() => existsSync(hungFile)).toBe(true)
      return { status }
    },
  }
}
