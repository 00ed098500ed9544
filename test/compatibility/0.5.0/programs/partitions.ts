/** An app with partitions in SQLite files. Live queries, in the process and over HTTP, see the follow-ups that cross partitions. */
import assert from 'node:assert/strict'
import { accept, command, defineApp, followUp, query, table } from 'headrace'
import { createClient, watch } from 'headrace/client'
import { serve } from 'headrace/server'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const game = sqlite('game', { schema: 'create table if not exists player (id text primary key not null, gold integer not null)' })
const players = table<{ id: string; gold: number }>(game, 'player').key('id')

const earn = command('gold.earn', {
  input: z.object({ player: z.string(), gold: z.int() }),
  key: ({ player }) => player,
  tables: { players },
  run({ input: { player, gold }, tables }) {
    tables.players.upsert({ id: player, gold }, { add: ['gold'] })
    return accept()
  },
})

const win = command('match.win', {
  input: z.object({ match: z.string(), winner: z.string() }),
  partitionBy: 'match',
  key: ({ match }) => match,
  run: ({ input }) => accept(null, { send: [followUp(earn, { player: input.winner, gold: 100 })] }),
})

const goldOf = query('gold.of', {
  input: z.object({ player: z.string() }),
  tables: { players },
  live: 'public',
  load: async ({ player }, tables) => (await tables.players.get(player))?.gold ?? 0,
})

const app = defineApp({
  name: 'game',
  commands: [earn, win],
  queries: [goldOf],
  partitions: 2,
  partitionBy: 'player',
  handlerTimeoutMs: 30_000,
})
const running = await serve(app, { port: 0, logLevel: 'silent' })
const client = createClient<typeof app>({ urls: running.url })

const remote: number[] = []
const partitions = new Set<number>()
for await (const gold of watch(client.query.gold.of, { player: 'ann' })) {
  if (remote.push(gold) === 4) break
  partitions.add((await client.match.win({ match: `match-${remote.length}`, winner: 'ann' })).position % 2)
}
assert.deepEqual(remote, [0, 100, 200, 300])
assert.equal(partitions.size, 2)

const store = watch(client.query.gold.of, { player: 'ann' })
const { promise: isLive, resolve } = Promise.withResolvers<void>()
const unsubscribe = store.subscribe(() => store.getSnapshot().status === 'live' && resolve())
await isLive
assert.equal(store.getSnapshot().result, 300)
unsubscribe()

const local: number[] = []
for await (const gold of app.watch(goldOf, { player: 'ann' })) {
  if (local.push(gold) === 2) break
  await app.submit(earn, { player: 'ann', gold: 5 })
}
assert.deepEqual(local, [300, 305])
await running.close()
