/** Creates homes in PostgreSQL databases for the tests in `src/home/postgres`. */
import pg from 'pg'
import { onTestFinished } from 'vitest'
import { newDatabase } from '../../shared-servers.ts'
import type { Row } from '../../../../src/databases/contract.ts'
import { postgres } from '../../../../src/databases/postgres/database.ts'
import type { PostgresOptions } from '../../../../src/databases/postgres/options.ts'
import { TcpProxy } from '../../tcp-proxy.ts'
import type { Home, HomeOptions } from '../../../../src/home/contract.ts'
import type { HomeStore } from '../harness.ts'
import { openHome } from '../../../../src/home/open.ts'
import { openReaders } from '../../../../src/home/open-query-readers.ts'

const schema = `
  create table if not exists item (id text primary key not null, n bigint not null, note text);
  create table if not exists pair (a text, b bigint, n bigint not null, primary key (a, b));`

export interface DatabaseStore extends HomeStore {
  readonly url: string
  /** Like `open`, but any option of home or of the PostgreSQL connection can be overridden. */
  openWith(options: Partial<HomeOptions>, postgresOptions?: PostgresOptions): Promise<Home>
  /** Runs SQL directly on the database, bypassing Headrace. */
  sql(text: string): Promise<Row[]>
}

/**
 * Creates an empty home in the database at `url`, or in a new database. `through` maps the database's URL to the URL
 * that home connects to, such as the URL of a connection pooler.
 */
export async function newStore(url?: string, through?: (url: string) => string): Promise<DatabaseStore> {
  const direct = url ?? (await newDatabase('postgres'))
  const admin = new pg.Pool({ connectionString: direct, max: 1 })
  const participant = await postgres('left', { url: direct, schema }).connect()
  await participant.migrate()
  await participant.close()
  const optionsOf = (options: PostgresOptions): HomeOptions => ({
    app: 'unit',
    dataDir: '/nowhere',
    databases: [postgres('left', { url: through?.(direct) ?? direct, schema, ...options })],
    home: 'left',
    databaseWaitMs: 60_000,
    statementTimeoutMs: 30_000,
    outcomeRetentionMs: 86_400_000,
    queue: { name: null, leave: false },
  })
  return {
    url: direct,
    open: (options = {}) => openHome({ ...optionsOf({}), ...options }),
    openWith: (options, postgresOptions = {}) => openHome({ ...optionsOf(postgresOptions), ...options }),
    async items(name) {
      const readers = await openReaders(optionsOf({}))
      try {
        return await readers.database(name).sql`select * from item order by id`
      } finally {
        await readers.close()
      }
    },
    sql: async (text) => (await admin.query(text)).rows as Row[],
    remove: () => admin.end(),
  }
}

/** Creates an empty home, and releases it when the current test finishes. */
export async function store(): Promise<DatabaseStore> {
  const created = await newStore()
  onTestFinished(() => created.remove())
  return created
}

/** Waits for home to open, and closes it when the current test finishes. */
export async function opened(home: Promise<Home>): Promise<Home> {
  const now = await home
  onTestFinished(() => now.close().catch(() => undefined))
  return now
}

/** Opens home through a TCP proxy, so that the test can inject network faults. */
export async function behindProxy(
  at: DatabaseStore,
  options: Partial<HomeOptions> = {},
  postgresOptions: PostgresOptions = {},
): Promise<{ readonly proxy: TcpProxy; readonly home: Home }> {
  const proxy = await TcpProxy.to(Number(new URL(at.url).port))
  onTestFinished(() => proxy.close())
  const url = new URL(at.url)
  url.port = String(proxy.port)
  return { proxy, home: await opened(at.openWith(options, { ...postgresOptions, url: url.href })) }
}
