import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type FencedRegisters, fenceConformance } from '../../../../test/support/lock/fence-conformance.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { postgresFence, postgresFenced, postgresFenceSql } from './fence.ts'

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`the fence in PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  let pool: pg.Pool
  beforeAll(async () => {
    url = await newDatabase('postgres')
    pool = new pg.Pool({ connectionString: url, max: 30 })
    await pool.query(postgresFenceSql)
    await pool.query('create table register (name text primary key, value bigint not null)')
  })
  afterAll(() => pool.end())

  const registers = (client: pg.ClientBase | pg.Pool): FencedRegisters => ({
    read: async (name) => Number((await client.query('select value from register where name = $1', [name])).rows[0]?.value ?? 0),
    write: async (name, value) => {
      await client.query('insert into register values ($1, $2) on conflict (name) do update set value = excluded.value', [name, value])
    },
  })

  fenceConformance({ describe, it }, 'postgres', {
    concurrent: true,
    fenced: (lease, run) => postgresFenced(pool, lease, (client) => run({ ...registers(client), release: () => client.release() })),
    read: (name) => registers(pool).read(name),
    async withoutTable(run) {
      await pool.query('alter table headrace_fence rename to hidden')
      await run()
      await pool.query('alter table hidden rename to headrace_fence')
    },
    runIgnoringErrors: (lease, steps) =>
      postgresFenced(pool, lease, async (client) => {
        for (const step of steps) {
          const done =
            typeof step === 'string'
              ? client.query(step === 'commit' ? 'commit' : 'select 1 / 0')
              : registers(client).write(step.write, step.value)
          await done.catch(() => {})
        }
      }),
    holdsAfterEnd: true,
    remote: {
      url: () => url,
      commit: 'commit',
      lost: Buffer.from('E\0\0\0\x27SFATAL\0CXX000\0Mthe server is gone\0\0'),
      async fencedThrough(address, lease, run) {
        const through = new pg.Pool({ connectionString: address })
        try {
          await postgresFenced(through, lease, (client) => run(registers(client)))
        } finally {
          await through.end()
        }
      },
    },
    async outsideTransaction(lease) {
      const client = await pool.connect()
      try {
        await postgresFence(client, lease)
      } finally {
        client.release()
      }
    },
  })

  it('refuses a pool, and accepts a transaction on a client that does not report its transaction status', async () => {
    const lease = { tokens: new Map([['untold', 1]]) }
    await expect(postgresFence(pool, lease)).rejects.toThrow('must run inside a transaction')
    await postgresFenced(pool, lease, (client) => postgresFence({ query: (text, values) => client.query(text, values) }, lease))
  })
})
