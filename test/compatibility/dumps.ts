/** A database on a server as a file of SQL, and back. */
import { execFileSync } from 'node:child_process'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { programPath } from '../../src/dev-servers/binaries.ts'

const isPostgres = (url: string): boolean => url.startsWith('postgres')

/** Plain statements, without comments and without commands of a client, so that a driver can send them. */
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

/** Runs statements, such as a dump, in a session of their own. Answers the rows of a single one. */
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
