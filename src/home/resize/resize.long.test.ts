import { describe, expect, test } from 'vitest'
import { type LedgerOptions, ledger } from '../../../test/resize/ledger.ts'
import { newSite, type Site } from '../../../test/resize/site.ts'
import { errorOf } from '../../../test/support/apps.ts'
import { poll } from '../../../test/support/concurrent.ts'
import { newDatabaseIn } from '../../../test/support/shared-servers.ts'
import { captureWarnings } from '../../../test/support/warnings.ts'
import { resizeTargetOf } from '../../tools/cli/partitions/resize-target.ts'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import { inHomeSchema } from '../../databases/postgres/system-tables/system-schema.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { MemoryLog } from '../../../test/support/owner/command-log/memory-log.ts'
import { accountIn, start } from '../../../test/support/partitions/bank.ts'
import { pause } from '../../std/async/backoff.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { outgoingLane, type StoredFollowUp } from '../follow-up-contract.ts'
import { insertFollowUps } from '../postgres/follow-up-statements.ts'
import { readRoot, withRoot } from '../postgres/partition-layout.ts'
import { readSealedHomes } from '../postgres/sealed-outcomes.ts'
import { whileHeld } from './hold.ts'
import { planResize, resize } from './resize.ts'

const missing = serverMissing('postgres')
const polling = { timeout: 30_000 }

async function set({ url }: Site, count: number, options: LedgerOptions = {}): Promise<unknown> {
  const { app, database } = ledger(url, options)
  const handle = database as ParticipantHandle
  const plan = await planResize(await readRoot(handle, undefined, 'ledger'), 'ledger', resizeTargetOf(app.definition, count))
  return plan === null ? null : resize(handle, plan)
}

async function expectRefusal(change: Promise<unknown>, message: RegExp): Promise<void> {
  expect(await errorOf(change)).toMatchObject({ code: 'resize-refused', message: expect.stringMatching(message) })
}

/** Returns a database on which the app has run and stopped. */
async function usedSite(options: LedgerOptions = {}): Promise<Site> {
  const site = await newSite()
  await (await start(ledger(site.url, options))).app.stop()
  return site
}

function storeFollowUps({ rows }: Site, schema: string, followUps: readonly Partial<StoredFollowUp>[]): Promise<unknown> {
  const base = {
    lane: '',
    due: 0,
    command: 'deposit',
    tenant: 'default',
    caller: '',
    input: '{}',
    cause: { schedule: 'x' },
    dueAt: 0,
    links: 0,
  }
  const part = insertFollowUps(followUps.map((each) => ({ ...base, number: 0, id: `id-${each.number}`, ...each })))
  const { text, values } = inHomeSchema(schema, part)
  return rows(text, [...values])
}

describe.skipIf(missing !== null).concurrent(`changing the number of partitions${skipSuffix(missing)}`, { timeout: 120_000 }, () => {
  test('applies each command of a log once, although the old partitions were at different positions and outcomes expire', async () => {
    const site = await newSite()
    const queue = new MemoryLog()
    const options = { queue, outcomeRetentionMs: 1_000 }
    const accounts = [0, 1, 2, 3, 4, 5].map((index) => accountIn(index, 6))
    const send = (note: string): void => {
      for (const account of accounts) queue.send({ type: 'deposit', id: `${account}.${note}` }, { account, note })
    }
    const sealedOutcomes = async (): Promise<number> => {
      const handle = ledger(site.url).database as ParticipantHandle
      return (await withRoot(handle, 'ledger', (root) => readSealedHomes(root, ['headrace_g1_p0', 'headrace_g1_p1']))).length
    }
    for (const note of ['a', 'b']) send(note)
    queue.limits = [12, 6]
    const first = await start(ledger(site.url, { ...options, partitions: 2 }))
    await poll(() => queue.offsets, polling).toEqual([12, 6])
    // Partition 0 forgets its ids. Partition 1 is behind, and keeps the ids of its three commands.
    await poll(async () => (await first.app.status()).counts.outcomes, polling).toBe(3)
    await first.app.stop()
    await set(site, 3)
    expect(await errorOf(start(ledger(site.url, { partitions: 3 })))).toMatchObject({ code: 'queue-differs' })

    queue.send({ type: 'deposit', id: `${accounts[5]}.a` }, { account: accounts[5], note: 'a' })
    send('c')
    queue.limits = [19, 19, 6]
    const { app, notes } = await start(ledger(site.url, { ...options, partitions: 3 }))
    await poll(async () => [queue.offsets, (await app.status()).counts.outcomes], polling).toEqual([[19, 19, 6], 0])
    // The sealed homes must not be emptied now, because partition 2 has yet to read the resent command.
    await pause(500)
    queue.limits = []
    await poll(() => queue.offsets, polling).toEqual([19, 19, 19])
    for (const account of accounts) expect(await app.query(notes, { account })).toEqual(['a', 'b', 'c'])
    await poll(sealedOutcomes, polling).toBe(0)
  })

  test('keeps old ids, timers, dead letters and blocked keys, also with characters that the database cannot store', async () => {
    const site = await newSite(await newDatabaseIn('LATIN1'))
    const accounts = [0, 1, 2].map((index) => accountIn(index, 3))
    const stuck = accountIn(1, 2)
    const broken = new Set([`${stuck}/x`])
    const first = await start(ledger(site.url, { broken }))
    const depositAll = ({ app, deposit }: typeof first): Promise<unknown> =>
      Promise.all(accounts.map((account) => app.submit(deposit, { account, note: 'old', memo: '雪' }, { id: account })))
    const outcomes = await depositAll(first)
    const failing = { account: `${stuck}/x`, note: 'first', memo: '雪' }
    await first.app.submit(first.deposit, failing, { id: 'failing' }).catch(() => undefined)
    await first.app.enqueue(first.deposit, { ...failing, note: 'second' })
    await first.app.submit(first.order, { account: 'late', to: 'late', note: 'timer', afterMs: 3_600_000, name: '雪' })
    await first.app.stop()
    await site.rows('update headrace.headrace_follow_up set due = 1')

    expect(await set(site, 3)).toEqual({ commands: 1, deadLetters: 1, followUps: 1, deadEvents: 0 })
    expect(await set(site, 3)).toBeNull()
    // No node has opened the homes that are sealed now.
    expect(await set(site, 2)).toEqual({ commands: 1, deadLetters: 1, followUps: 1, deadEvents: 0 })
    const second = await start(ledger(site.url))
    const { app, notes } = second
    expect(await depositAll(second)).toEqual(outcomes)
    for (const account of accounts) expect(await app.query(notes, { account })).toEqual(['old'])
    await poll(() => app.query(notes, { account: 'late' }), polling).toEqual(['timer'])
    expect(await app.query(notes, failing)).toEqual([])
    const [deadLetter] = await app.link.operations.deadLetters({ after: 0, limit: 10 })
    await app.link.operations.redrive(deadLetter?.position as number)
    await poll(() => app.query(notes, failing), polling).toEqual(['first', 'second'])
    expect(await app.submit(second.deposit, failing, { id: 'failing' })).toMatchObject({ result: { memo: '雪' } })
  })

  test('applies each follow-up in transit once and in order, and moves schedules and the permission to perform', async () => {
    const site = await usedSite({ partitions: 2 })
    const account = accountIn(1, 2)
    const inputOf = (note: string): string => JSON.stringify({ account, note })
    const lane = outgoingLane(1)
    await storeFollowUps(site, 'headrace_g1_p0', [
      { number: 10, lane, term: 5, input: inputOf('a') },
      { number: 12, lane, term: 5, input: inputOf('b') },
    ])
    await storeFollowUps(site, 'headrace_g1_p1', [{ number: 101, input: inputOf('a') }])
    const state = JSON.stringify({ partition: '1 of 2', term: 5, received: { 0: [5, 10] } })
    await site.rows(`update headrace_g1_p1.headrace_home set position = 101, positions = $1, schedules = '[["tick","ran"]]'`, [state])
    await site.rows(`update headrace_g1_p0.headrace_home set location = '0/0/0/copy'`)
    await site.rows(`insert into headrace_g1_p1.headrace_event values (7, '{"refusal":{},"topic":"gone"}')`)
    const schedules = { tick: { cron: '0 0 * * *', command: ledger(site.url).deposit, input: { account, note: 'tick' } } }

    expect(await set(site, 1, { schedules })).toEqual({ commands: 0, deadLetters: 0, followUps: 2, deadEvents: 1 })
    expect(await site.rows('select schedules, location from headrace_g2_p0.headrace_home')).toEqual([
      { schedules: '[["tick","ran"]]', location: '0/0/0/copy' },
    ])
    expect(await site.rows('select n::int from headrace_g2_p0.headrace_event')).toEqual([{ n: 1 }])
    const { app, notes } = await start(ledger(site.url, { partitions: 1 }))
    await poll(() => app.query(notes, { account }), polling).toEqual(['a', 'b'])
  })

  test('forgets the ids of a sealed home after the retention period, and gives their space back', async () => {
    const site = await newSite()
    const first = await start(ledger(site.url))
    const input = { account: 'a', note: 'again' }
    await first.app.submit(first.deposit, input, { id: 'one' })
    await first.app.stop()
    await set(site, 2)
    const { app, deposit, notes } = await start(ledger(site.url, { partitions: 2, outcomeRetentionMs: 1_000 }))
    const stored = (): Promise<unknown> =>
      site.rows("select (turns::jsonb -> 'listed')::text ~ '1' as has_outcomes from headrace.headrace_home")
    await poll(stored, polling).toEqual([{ has_outcomes: false }])
    await app.submit(deposit, input, { id: 'one' })
    expect(await app.query(notes, input)).toEqual(['again', 'again'])
    await set(site, 1)
    const { layout } = await readRoot(first.database as ParticipantHandle, undefined, 'ledger')
    expect(layout).toMatchObject({ sealedSchemas: ['headrace_g1_p0', 'headrace_g1_p1'] })
    // A running app object follows, because it already has partitions.
    expect(await app.submit(deposit, { ...input, note: 'new' })).toMatchObject({ status: 'committed' })
  })

  test('refuses an app that has never started, has a node that cannot follow, or has something that cannot be moved', async () => {
    const site = await newSite()
    await expectRefusal(set(site, 2), /no home.*partitions: 2.*headrace migrate/)
    const { app } = await start(ledger(site.url))
    await expectRefusal(set(site, 2), /could not go on with partitions/)
    await app.stop()
    expect(await errorOf(set(site, 256))).toMatchObject({ code: 'database-unfit' })
    await site.rows("update headrace.headrace_home set queue = 'redis://queue'")
    await expectRefusal(set(site, 2), /--queue none/)
    await site.rows('update headrace.headrace_home set queue = null')
    await site.rows(`insert into headrace.headrace_event values (1, '{"topic":"deposits"}')`)
    await expectRefusal(set(site, 2), /Events are waiting.*Start a node/)
    expect(await site.rows("select from pg_namespace where nspname like 'headrace_g%'")).toEqual([])
    await site.rows('delete from headrace.headrace_event')

    await storeFollowUps(site, 'headrace', [{ number: 1 }])
    await expectRefusal(set(site, 3), /follow-up with the number 1.*has no account.*cancel it/)
    await site.rows('delete from headrace.headrace_follow_up')
    const letter = JSON.stringify({ position: 2, id: 'x', key: 'b', command: 'deposit', tenant: 'default', input: '{"account":"a"}' })
    await site.rows(`insert into headrace.headrace_dead_letter values (2, '"b"', false, $1)`, [letter])
    await expectRefusal(set(site, 3), /dead letter at position 2.*key does not begin.*drop it/)
    expect(await site.rows('select app from headrace.headrace_home')).toEqual([{ app: 'ledger' }])
    // The key of a failed `perform` never begins with the routing value, and that is no reason to refuse.
    const failed = JSON.stringify({ ...JSON.parse(letter), key: 'follow-up 2', blocks: false, followUp: { number: 2, failure: {} } })
    await site.rows('update headrace.headrace_dead_letter set letter = $1', [failed])

    // The schemas that the refused attempts have left do no harm. Every release refuses a home that records another app.
    await set(site, 2)
    expect(await site.rows('select app from headrace.headrace_home')).toEqual([
      { app: 'ledger (sealed: the app has partitions, which need a later release)' },
    ])
    expect(await errorOf(set(site, 3, { partitionBy: 'tenant' }))).toMatchObject({ code: 'partitions-differ' })
  })

  test('lets callers wait during a hold, serves queries meanwhile, and does not list the hold as a node', async () => {
    const { app, database, deposit, notes } = await start(ledger((await newSite()).url))
    const input = { account: 'a', note: 'x' }
    const submitted: Promise<unknown>[] = []
    const submit = (): Promise<unknown> => {
      const outcome = app.submit(deposit, input)
      submitted.push(outcome)
      return withTimeout(outcome, 1_000)
    }
    await withRoot(database as ParticipantHandle, 'ledger', (root) =>
      whileHeld(root, ['headrace'], async () => {
        await poll(submit, polling).toBe(timedOut)
        expect(await app.query(notes, { account: 'b' })).toEqual([])
        expect(await app.link.operations.nodes()).toHaveLength(1)
      }),
    )
    await Promise.all(submitted)
  })

  test('returns its own outcome to each of two commands that had one id in two partitions', async () => {
    const site = await newSite()
    const { app, deposit } = await start(ledger(site.url, { partitions: 2 }))
    const accounts = [accountIn(0, 2), accountIn(1, 2)]
    const depositAll = (): Promise<unknown> =>
      Promise.all(accounts.map((account) => app.submit(deposit, { account, note: account }, { id: 'same' })))
    const outcomes = await depositAll()
    await set(site, 3)
    expect(await depositAll()).toEqual(outcomes)
    const address = { command: 'deposit', tenant: 'default', id: 'same', routingValue: accounts[0] }
    expect(await errorOf(app.link.outcome(address))).toMatchObject({ code: 'id-reused', message: expect.stringContaining('Resend') })
  })

  test('goes back to the earlier partitions after a failover that has lost the change', { concurrent: false }, async () => {
    captureWarnings(/HEADRACE_LOST_BATCHES/)
    const site = await usedSite({ partitions: 2 })
    const [{ positions: earlier } = {}] = await site.rows('select positions from headrace.headrace_home')
    const owners = await site.rows('select * from headrace_g1_p0.headrace_home union all select * from headrace_g1_p1.headrace_home')
    await set(site, 3)
    const { app, deposit, notes } = await start(ledger(site.url, { partitions: 2 }))
    // The standby has the empty schemas of the new generation, but not the commit that fills them.
    await site.rows('begin')
    for (const index of [0, 1, 2])
      await site.rows(`delete from headrace_g2_p${index}.headrace_home; delete from headrace_g2_p${index}.headrace_decision`)
    for (const [index, row] of owners.entries()) {
      const table = `headrace_g1_p${index}.headrace_home`
      await site.rows(`delete from ${table}`)
      await site.rows(`insert into ${table} select * from json_populate_record(null::${table}, $1)`, [row])
    }
    await site.rows('commit')
    // The node has not read the layout again yet. Its partitions must not create the homes that they miss.
    const submitted = app.submit(deposit, { account: 'a', note: 'once' }, { id: 'one' })
    expect(await withTimeout(submitted, 4_000)).toBe(timedOut)
    await site.rows('update headrace.headrace_home set positions = $1, epoch = epoch - 1', [earlier])
    await submitted
    expect((await app.link.describe()).layout).toMatchObject({ generation: 1, count: 2 })
    expect(await app.query(notes, { account: 'a' })).toEqual(['once'])
  })

  test('refuses to join partitions in which a name or the id of a waiting command occurs twice', async () => {
    const site = await newSite()
    const [a, b] = [accountIn(0, 2), accountIn(1, 2)] as const
    const { app, order, deposit } = await start(ledger(site.url, { partitions: 2, broken: new Set([b]) }))
    for (const account of [a, b]) await app.submit(order, { account, to: account, note: 'x', afterMs: 3_600_000, name: 'same' })
    await expectRefusal(set(site, 1), /Two follow-ups have the name "same"/)
    for (const account of [a, b]) await app.submit(deposit, { account, note: 'x' }, { id: 'same' }).catch(() => undefined)
    await expectRefusal(set(site, 1), /id was also used with another routing value/)
  })
})
