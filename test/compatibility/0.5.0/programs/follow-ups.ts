// needs: postgres
/** A test of an app with tables, timers, calls of `perform` that fail, and a schedule, on a scratch database in PostgreSQL. */
import assert from 'node:assert/strict'
import { accept, command, defineApp, followUp, giveUp, nextCronTime, reject, retryLater, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { createTestApp } from 'headrace/testing'
import { z } from 'zod'

const hall = postgres('hall', {
  url: undefined,
  schema: `
    create table if not exists seat (id text primary key not null, state text not null);
    create table if not exists report (id serial primary key, due_at bigint not null, sold integer not null);`,
})
const seats = table<{ id: string; state: 'held' | 'sold' }>(hall, 'seat').key('id')
const reports = table<{ id: number; due_at: number; sold: number }>(hall, 'report').key('id')
const bySeat = { input: z.object({ seat: z.string() }), key: ({ seat }: { seat: string }) => seat, tables: { seats } }

const release = command('seat.release', {
  ...bySeat,
  internal: true,
  run({ input, tables }) {
    tables.seats.delete(input.seat)
    return accept()
  },
})

const hold = command('seat.hold', {
  ...bySeat,
  async run({ input, tables }) {
    if (await tables.seats.get(input.seat)) return reject('seat-taken')
    tables.seats.insert({ id: input.seat, state: 'held' })
    return accept(null, { send: [followUp(release, input, { afterMs: 600_000, name: `hold:${input.seat}` })] })
  },
})

const charge = command('seat.charge', {
  ...bySeat,
  performOptions: { timeoutMs: 30_000, attempts: 3, retryBaseMs: 1_000, retryMaxMs: 1_000, concurrency: 1, tenantConcurrency: 1 },
  perform: async () => ({ paid: false }),
  run({ input, performed, tables }) {
    if (performed.paid) tables.seats.update(input.seat, { state: 'sold' })
    return accept()
  },
  onPerformFailed({ input, error, tables }) {
    if (error.message.includes('stolen')) tables.seats.delete(input.seat)
    return accept()
  },
})

const pay = command('seat.pay', {
  ...bySeat,
  run: ({ input }) => accept(null, { cancel: [`hold:${input.seat}`], send: () => [followUp(charge, input)] }),
})

const report = command('sales.report', {
  input: z.object({}),
  key: () => 'report',
  internal: true,
  tables: { seats, reports },
  async run({ dueAt = 0, tables }) {
    const [sold, id] = await Promise.all([tables.seats.find({ state: 'sold' }), tables.reports.nextId()])
    tables.reports.insert({ id, due_at: dueAt, sold: sold.length })
    return accept()
  },
})

const definition = defineApp({
  name: 'hall',
  commands: [hold, release, pay, charge, report],
  schedules: { nightly: { cron: '0 3 * * *', timezone: 'Europe/Berlin', command: report, input: {} } },
  handlerTimeoutMs: 30_000,
})
const start = Date.UTC(2020, 0)
const app = await createTestApp(definition, { servers: { postgres: process.env['POSTGRES_URL'] }, now: () => start })
const attempts: number[] = []
app.replacePerform(charge, ({ input, attempt }) => {
  if (input.seat === 'A4') throw giveUp('The card is stolen.')
  attempts.push(attempt)
  if (attempt === 1) throw new Error('The payment service is down.')
  if (attempt === 2) throw retryLater('The payment service is busy.', { afterMs: 60_000 })
  return { paid: true }
})

for (const seat of ['A1', 'A2', 'A3', 'A4']) await app.submit(hold, { seat })
const again = await app.submit(hold, { seat: 'A1' })
assert.equal(again.status === 'rejected' && (again.code satisfies 'seat-taken'), 'seat-taken')
assert.equal((await app.followUps.get({ name: 'hold:A2' })).dueAt, start + 600_000)
await app.followUps.cancel({ name: 'hold:A3' })
for (const seat of ['A1', 'A4']) await app.submit(pay, { seat })

await app.advance(3 * 3_600_000)
assert.deepEqual(attempts, [1, 2, 3])
assert.deepEqual(await app.database(hall).sql`select id, state from seat order by id`, [
  { id: 'A1', state: 'sold' },
  { id: 'A3', state: 'held' },
])
assert.deepEqual(await app.database(hall).sql`select due_at, sold from report`, [{ due_at: Date.UTC(2020, 0, 1, 2), sold: 1 }])
const { total, schedules } = await app.followUps.list()
assert.deepEqual([total, schedules.map(({ nextAt }) => nextAt)], [0, [Date.UTC(2020, 0, 2, 2)]])
assert.deepEqual(await app.deadLetters.list(), [])
assert.equal(nextCronTime('0 3 * * *', { after: start, timezone: 'Europe/Berlin' }), Date.UTC(2020, 0, 1, 2))
await app.stop()
