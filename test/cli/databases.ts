/**
 * Helpers for testing the subcommands that work on database servers: an app on PostgreSQL and MariaDB, and functions
 * that run SQL directly, without Headrace.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { createConnection } from 'mysql2/promise'
import { Client } from 'pg'
import { TcpProxy } from '../support/tcp-proxy.ts'
import { endBranchManually } from '../support/mysql-client.ts'

/** The source of an app with two server databases and one SQLite file. The server URLs come from environment variables. */
export const appText = `
  import { accept, command, defineApp } from 'headrace'
  import { mysql } from 'headrace/mysql'
  import { postgres } from 'headrace/postgres'
  import { sqlite } from 'headrace/sqlite'
  const any = { '~standard': { version: 1, vendor: 'test', validate: (value: unknown) => ({ value: value as any }) } } as const
  const schema = \`create table if not exists account (name varchar(40) primary key, balance bigint not null);
    create table if not exists entry (id varchar(40) primary key, amount bigint not null)\`
  const stock = postgres('stock', { url: process.env.STOCK_URL!, schema, connectTimeoutMs: 2_000 })
  const wallet = mysql('wallet', { url: process.env.WALLET_URL!, schema, connectTimeoutMs: 2_000 })
  const log = sqlite('log', { schema: 'create table if not exists log (id text primary key not null)' })
  const move = command('move', {
    input: any, key: () => 'k', databases: { stock, wallet, log },
    async run({ id, databases }) {
      await databases.stock.insertMany('entry', [{ id, amount: -1 }])
      await databases.wallet.insertMany('entry', [{ id, amount: 1 }])
      await databases.log.insertMany('log', [{ id }])
      return accept()
    },
  })
  export default defineApp({ name: 'moves', commands: [move] })`

export async function onPostgres(url: string, ...statements: readonly string[]): Promise<Record<string, unknown>[]> {
  const client = new Client({ connectionString: url })
  await client.connect()
  try {
    let rows: Record<string, unknown>[] = []
    for (const statement of statements) rows = (await client.query<Record<string, unknown>>(statement)).rows ?? []
    return rows
  } finally {
    await client.end()
  }
}

export async function onMysql(url: string, ...statements: readonly string[]): Promise<Record<string, unknown>[]> {
  const connection = await createConnection({ uri: url, multipleStatements: true })
  try {
    let rows: unknown = []
    for (const statement of statements) [rows] = await connection.query(statement)
    return Array.isArray(rows) ? (rows as Record<string, unknown>[]) : []
  } finally {
    await connection.end()
  }
}

/** Commits or rolls back a prepared XA branch manually, as an operator would after the process that prepared the branch has died. */
export async function endOnMysql(url: string, text: string): Promise<void> {
  const connection = await createConnection(url)
  try {
    await endBranchManually(connection, text)
  } finally {
    await connection.end()
  }
}

/** Returns the URL with a different user and password. */
export function withAccount(url: string, user: string, password: string): string {
  const other = new URL(url)
  other.username = user
  other.password = password
  return other.href
}

/** Calls `use` with the URL of a proxy for the server. The proxy accepts connections, but never responds. */
export async function withUnresponsiveServer<T>(url: string, use: (url: string) => Promise<T>): Promise<T> {
  const { port } = new URL(url)
  const proxy = await TcpProxy.to(Number(port))
  proxy.hold()
  try {
    return await use(url.replace(`:${port}`, `:${proxy.port}`))
  } finally {
    await proxy.close()
  }
}

/**
 * Runs the app's 'move' command in a process that is killed at the given crash point of the transaction. The app does
 * not run in a node, because a node would restart its owner process.
 */
export async function runAppKilledAt(
  point: string,
  { file, dataDir, id, environment }: { file: string; dataDir: string; id: string; environment: Readonly<Record<string, string>> },
): Promise<void> {
  const program = `
    import { loadApp } from ${JSON.stringify(new URL('../../dist/process/app-file.js', import.meta.url).href)}
    const [, file, dataDir, id] = process.argv
    const app = await loadApp(file)
    await app.start({ dataDir })
    await app.submit(app.definition.commands.get('move'), {}, { id })`
  const child = spawn(process.execPath, ['--input-type=module', '--eval', program, file, dataDir, id], {
    env: { ...process.env, ...environment, HEADRACE_CRASH_POINT: `${point}:1` },
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  const [, signal] = (await once(child, 'exit')) as [number | null, string | null]
  if (signal !== 'SIGKILL') throw new Error(`the app was not killed at ${point}`)
}

/** Runs one transfer between 'stock' and 'wallet' in a process that is killed at the given crash point of the transaction. */
export async function runTransferKilledAt(
  point: string,
  number: number,
  urls: { readonly stock: string; readonly wallet: string },
): Promise<void> {
  const work = {
    mode: 'work',
    from: number,
    transfers: 1,
    databases: [
      { name: 'stock', engine: 'postgres', url: urls.stock },
      { name: 'wallet', engine: 'mysql', url: urls.wallet },
    ],
  }
  const worker = fileURLToPath(new URL('../support/transaction/worker.mjs', import.meta.url))
  const child = spawn(process.execPath, [worker, JSON.stringify(work)], {
    env: { ...process.env, HEADRACE_CRASH_POINT: `${point}:1` },
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  const [, signal] = (await once(child, 'exit')) as [number | null, string | null]
  if (signal !== 'SIGKILL') throw new Error(`the worker was not killed at ${point}`)
}
