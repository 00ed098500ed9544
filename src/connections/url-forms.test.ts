import { inspect } from 'node:util'
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { addressOf, resolveDatabases } from '../tools/cli/shell/database-arguments.ts'
import type { DatabaseHandle } from '../databases/contract.ts'
import { mysql } from '../databases/mysql/database.ts'
import { postgres } from '../databases/postgres/database.ts'
import { serverDatabaseOf } from '../databases/server-database.ts'
import { parseEngineUrl } from '../components/engines/engine-url.ts'
import { postgresLocks } from '../components/lock/postgres/engine.ts'
import { postgresQueue } from '../components/queue/postgres/engine.ts'
import { mysqlTarget } from './mysql/url.ts'
import { postgresSettings } from './postgres/url.ts'
import { redactUrl } from './url.ts'

const secret = 'hunter2'
const fromCommandLine = async (url: string) => (await resolveDatabases(undefined, [`shop=${url}`])).participants[0] as DatabaseHandle

/** Returns where a client would connect. No connection is opened. */
function targetOf(config: pg.ClientConfig): unknown {
  const { host, port, user, password, database, connectionParameters } = new pg.Client(config) as pg.Client & {
    connectionParameters: { options?: string }
  }
  return { host, port, user, password, database, options: connectionParameters.options }
}

describe('a connection string of pg', () => {
  it.each([
    `postgres://ann:${secret}@/shop?host=/cloudsql/project:region:instance`,
    `postgresql://ann%40project.iam:${secret}+&=%2F@/shop?host=%2Frun%2Fpostgresql&port=5433`,
    `postgres://ann:${secret}@/shop`,
    `postgres://ann:${secret}@x@/shop?user=bob`,
    'postgres:///shop?host=/run/postgresql',
    `postgres://ann:${secret}@%2Frun%2Fpostgresql/shop`,
    `socket:/run/postgresql?db=shop&encoding=utf8&password=${secret}`,
    `socket://ann:${secret}@/run/my%20sockets?db=shop`,
    'socket:///run/postgresql',
    '/run/postgresql shop',
    '/cloudsql/project:region:instance',
    `postgres://ann:${secret}@[::1]:5433/shop`,
    `postgres://ann:${secret}@:$ ^100%@db.test/shop`,
    `postgres://db.test:5432/shop?user=ann@example.test&password=${secret}`,
    'postgres://db.test/shop@old',
    'postgres://db.test/shop?options=-c search_path=shop&schema=public&pgbouncer=true',
    'postgres://ann@/shop?options=endpoint%3Dep-1',
    'postgresql+psycopg2://db.test/shop',
    'POSTGRES://db.test/shop\r\n',
    'pg://db.test/shop',
  ])('reaches the same database as in pg, and its password is never shown: %s', async (url) => {
    expect(targetOf(postgresSettings('it', url)())).toEqual(targetOf({ connectionString: url }))
    expect(targetOf(postgresSettings('it', ` ${url}\n`)())).toEqual(targetOf({ connectionString: url }))
    const shown = [postgres('shop', { url }), await fromCommandLine(url), postgresQueue({ url }).location, redactUrl(url)]
    expect(inspect(shown, { depth: null })).not.toContain(secret)
    expect(addressOf(await fromCommandLine(url))).not.toBeNull()
    if (!url.startsWith('/')) expect(parseEngineUrl(url, 'queues', ['postgres', 'sqlite']).engine).toBe('postgres')
  })

  it('may have any scheme for locks', () => expect(postgresLocks({ url: 'tcp://db.test/shop' }).engine).toBe('postgres'))
})

describe('a connection string of mysql2', () => {
  it('may have its account in the parameters', () => {
    const target = mysqlTarget('it', `mysql://db.test/shop?user=ann&password=${secret}`)
    expect(target.options({ createPool } as never)).toMatchObject({ user: 'ann', password: secret })
  })

  it.each(['socketPath=/cloudsql/a:b:c', 'socket=/cloudsql/a:b:c', 'socket=(/cloudsql/a:b:c)&pipelining=true&maxAllowedPacket=1024'])(
    'may name a socket, which tells servers apart: %s',
    async (query) => {
      const url = ` mysql://ann:${secret}@localhost/shop?${query}\n`
      const pool = createPool(mysqlTarget('it', url).options({ createPool } as never))
      expect(pool.pool).toMatchObject({ config: { connectionConfig: { socketPath: '/cloudsql/a:b:c', password: secret } } })
      const others = [mysql('shop', { pool }), mysql('shop', { url: url.replace('a:b', 'd:e') })].map(serverDatabaseOf)
      expect(others.map((other) => other === serverDatabaseOf(mysql('shop', { url })))).toEqual([true, false])
      await pool.end()
    },
  )
})

describe.each(['postgres', 'mysql'])('a mistake in a %s URL', (scheme) => {
  it.each([
    [`"db://ann:${secret}@db.test/shop"`, 'in quotes'],
    [`psql 'db://ann:${secret}@db.test/shop'`, 'text before its scheme'],
    [`DATABASE_URL=db://ann:${secret}@db.test/shop`, 'text before its scheme'],
    [`jdbc:db://db.test/shop?password=${secret}`, 'text before its scheme'],
    [`db://ann:${secret}#1@db.test/shop`, '%23'],
    [`db://ann:${secret}/1@db.test/shop`, '%2F'],
    [`db://ann:${secret}?1@db.test/shop`, '%3F'],
    [`db://ann:12#${secret}@db.test/shop`, '%23'],
    [`db://ann:12/${secret}@db.test/shop`, '%2F'],
    [`db://ann:1@2/${secret}@db.test/shop`, '%2F'],
    [`db://ann:1@/${secret}@db.test/shop`, '%2F'],
    [`db://ann:${secret}%ff@db.test/shop`, '%25'],
    [`db://ann:${secret}@one.test:1,two.test:2/shop`, 'several hosts'],
    [`db://ann:${secret}@::1/shop`, 'square brackets'],
    [`db://ann:${secret}@db.test:port/shop`, 'a port'],
    [`db://ann:${secret}@:5432/shop`, 'no host'],
  ])('is refused with its cause: %s', async (form, cause) => {
    const url = form.replace('db://', `${scheme}://`)
    const ofEngine =
      scheme === 'mysql'
        ? [() => mysql('shop', { url })]
        : [() => postgres('shop', { url }), () => postgresQueue({ url }), () => postgresLocks({ url })]
    const ofFlag = cause.includes('quotes') ? [() => parseEngineUrl(url, 'queues', ['postgres', 'sqlite'])] : []
    for (const make of [...ofEngine, ...ofFlag, () => fromCommandLine(url)]) {
      const error = await Promise.try<unknown, []>(make).catch((thrown: unknown) => thrown)
      expect(error).toMatchObject({ message: expect.stringContaining(cause) })
      expect(inspect(error)).not.toContain(secret)
    }
  })
})

it('names what was given instead of a URL', () => {
  expect(() => postgres('shop', { url: 'host=db.test dbname=shop' })).toThrow('keywords and values')
  expect(() => postgres('shop', { url: 'prisma+postgres://db.test/' })).toThrow('scheme')
  expect(() => postgres('shop', { url: '' })).toThrow('is empty')
})
