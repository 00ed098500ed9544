/** Dumps a PostgreSQL or MariaDB database as SQL, and loads such a dump into a database. */
import { execFileSync } from 'node:child_process'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'

const isPostgres = (url: string): boolean => url.startsWith('postgres')

/** Returns a dump of the database as plain SQL statements. Comments and client commands are removed, so that a driver can run the dump. */
export function dumpOf(url: string): string {
  const { hostname, port, username, pathname } = new URL(url)
  const [program, ...options] = isPostgres(url)
    ? ['pg_dump', '--inserts', '--no-owner', '--no-privileges', url]
    : ['mariadb-dump', '--compact', '--hex-blob', '--skip-extended-insert', '-h', hostname, '-P', port, '-u', username, pathname.slice(1)]
  return execFileSync(programPath(program), options, { encoding: 'utf8' })
    .replace(/^(?:--(?: Name: .*| Data for .*| Dumped .*| PostgreSQL .*)?|\\(?:un)?restrict .*|\/\*M?!999999.*)\n/gm, '')
    .replace(/\n{3,}/g, '\n\n')
    .trimStart()
}

/** Runs SQL, such as a dump, in a new session. If the SQL is a single statement, returns its rows. */
export async function runSql(url: string, sql: string): Promise<Record<string, unknown>[]> {
  if (isPostgres(url)) {
    const client = new pg.Client(url)
    await client.connect()
    try {
      return (await client.query(sql)).rows
    } finally {
      await client.end()
    }
  }
  const connection = await createConnection({ uri: url, multipleStatements: true })
  try {
    return (await connection.query(sql))[0] as Record<string, unknown>[]
  } finally {
    await connection.end()
  }
}
