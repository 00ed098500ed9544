/**
 * Measures how much commands that violate a unique constraint slow down the other commands with the same key. Run with
 * `npm run bench -- constraints`.
 */
import { randomUUID } from 'node:crypto'
import { accept, command, type DatabaseHandle, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'
import { startPostgres } from '../test/support/dev-servers/servers.ts'
import { bench, comparison, type ContenderFactory, shared, timedInLanes } from './harness.ts'

const callers = 64
/** The number of values that the unique column `file` contains before the first round. */
const takenFiles = 1_000
const schema = 'create table if not exists item (id text primary key not null, file text not null unique)'

async function openShop(shop: DatabaseHandle, dataDir: string, closed?: () => Promise<void>) {
  const common = {
    input: z.object({ id: z.string(), file: z.string() }),
    key: () => 'hot',
    databases: { shop },
    constraints: { item_file_key: 'file-taken' },
  }
  const fast = command('add.fast', {
    ...common,
    load: () => null,
    decide: () => accept(),
    async save(_state, accepted, { shop }) {
      const rows = accepted.map(({ input }) => input)
      await shop.insertMany('item', rows)
    },
  })
  const plain = command('add.plain', {
    ...common,
    async run({ input, databases: { shop } }) {
      await shop.insertMany('item', [input])
      return accept()
    },
  })
  const app = defineApp({ name: 'shop', commands: [fast, plain], dataDir })
  await app.start()
  await Promise.all(Array.from({ length: takenFiles }, (_, place) => app.submit(fast, { id: randomUUID(), file: `taken-${place}` })))
  return {
    add: (form: Form, file: string) => app.submit(form === 'fast' ? fast : plain, { id: randomUUID(), file }),
    async close() {
      await app.stop()
      await closed?.()
    },
  }
}

type Form = 'fast' | 'plain'

const onSqlite = shared(({ directory }) => openShop(sqlite('shop', { schema }), directory))
const onPostgres = shared(async ({ directory }) => {
  const server = await startPostgres({ args: ['-c', 'shared_buffers=256MB', '-c', 'max_wal_size=4GB'] })
  try {
    const shop = postgres('shop', { url: server.url, schema })
    const participant = await shop.connect()
    await participant.migrate()
    await participant.close()
    return await openShop(shop, directory, () => server.stop())
  } catch (error) {
    await server.stop()
    throw error
  }
})

function adding(engine: typeof onSqlite, form: Form, badPercent: number): ContenderFactory {
  return async (workplace) => {
    const { add } = await engine.enter(workplace)
    const commands = workplace.quick ? 640 : form === 'fast' ? 8_000 : 3_000
    return {
      run: () =>
        timedInLanes(commands, callers, async (number) => {
          const isBad = (number * badPercent) % 100 < badPercent
          const { status } = await add(form, isBad ? `taken-${number % takenFiles}` : randomUUID())
          if (status !== (isBad ? 'rejected' : 'committed')) throw new Error(`a command was ${status}`)
        }),
      close: () => engine.leave(),
    }
  }
}

const on = (name: string, engine: typeof onSqlite) =>
  comparison({
    unit: 'commands/s',
    contenders: {
      fast: adding(engine, 'fast', 0),
      fastBad: adding(engine, 'fast', 3),
      plain: adding(engine, 'plain', 0),
      plainBad: adding(engine, 'plain', 3),
    },
    figures: [
      { name: `${name}, fast form, ${callers} callers`, of: 'fast' },
      { name: `${name}, fast form, 3% duplicates relative to no duplicates`, ratio: ['fastBad', 'fast'], goal: { atLeast: 0.5 } },
      { name: `${name}, plain form, ${callers} callers`, of: 'plain' },
      { name: `${name}, plain form, 3% duplicates relative to no duplicates`, ratio: ['plainBad', 'plain'], goal: { atLeast: 0.8 } },
    ],
  })

export default bench('constraints', {
  libraries: ['@photostructure/sqlite', 'pg'],
  comparisons: [on('SQLite', onSqlite), on('PostgreSQL', onPostgres)],
})
