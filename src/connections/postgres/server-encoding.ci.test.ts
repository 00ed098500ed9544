/** Tests Headrace's tables in a PostgreSQL database whose encoding cannot represent every Unicode character. */
import * as fc from 'fast-check'
import { describe, expect, it, onTestFinished } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { newDatabaseIn } from '../../../test/support/shared-servers.ts'
import { createLocks } from '../../components/lock/locks.ts'
import { postgres } from '../../entries/postgres.ts'
import { addToOutbox, outboxSchema } from '../../components/queue/outbox/outbox.ts'
import type { Entry } from '../../home/contract.ts'
import { newStore, opened } from '../../../test/support/home/postgres/homes.ts'
import { postgresLocks } from '../../components/lock/postgres/engine.ts'
import type { Transact } from '../../components/queue/outbox/inbox.ts'
import { OutboxFeed } from '../../components/queue/outbox/outbox-feed.ts'
import { postgresQueue } from '../../components/queue/postgres/engine.ts'
import { testSeed } from '../../../test/support/random-seed.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { createCoordinator } from '../../components/transaction/coordinator/coordinator.ts'
import { participantSagaLog } from '../../components/transaction/orchestrator/sql-saga-log.ts'
import { postgresSagaSql } from '../../components/transaction/orchestrator/tables.ts'
import { ServerEncoding, unescapedJson } from './server-encoding.ts'

it("encodes any text using only characters of the server's encoding, and decodes it to the same text", async () => {
  const encoding = new ServerEncoding(new Set(['é']))
  const pieces = ['\\', '"', 'u', '\\u20AC', '\\uD83D\\uDE00', '\0', '\ud83d', '\ude00', 'é', '€', '😀', 'headrace-json:']
  await fc.assert(
    fc.property(fc.string({ unit: fc.constantFrom(...pieces) }), (text) => {
      const json = JSON.stringify({ text })
      expect(encoding.encodeJson(json) + encoding.encodeText(text)).not.toMatch(/[€\ud800-\udfff]/)
      expect(JSON.parse(encoding.encodeJson(json))).toEqual({ text })
      expect([unescapedJson(encoding.encodeJson(json)), encoding.decodeText(encoding.encodeText(text))]).toEqual([json, text])
    }),
    { seed: testSeed },
  )
})

const missing = serverMissing('postgres')
/** Both encodings have `é`. Only WIN1252 has `€` and `¥`, which EUC_JP converts to a backslash. Only EUC_JP has `日`. */
const text = 'é € ¥ 日 😀 \\uD83D\\uDE00 \\😀'
const json = JSON.stringify({ text })

describe.skipIf(missing !== null).each(['WIN1252', 'EUC_JP'])(`in a database with the encoding %s${skipSuffix(missing)}`, (name) => {
  it('home stores commands, outcomes, dead letters and events that contain any character', async () => {
    const at = await newStore(await newDatabaseIn(name))
    onTestFinished(() => at.remove())
    const home = await opened(at.open())
    const entryAt = (position: number, key: string): Entry => ({
      position,
      id: `put/default/${position}`,
      command: 'put',
      key,
      tenant: 'default',
      caller: json,
      input: json,
      digest: 'digest',
      acceptedAt: 1,
      attempts: 0,
      kills: 0,
      suspect: false,
    })
    const [waiting, parked, plain, { suspect: _, ...died }] = [entryAt(1, text), entryAt(2, text), entryAt(3, 'é'), entryAt(4, text)]
    const outcome = { id: died.id, status: 'failed', digest: 'digest', body: json, position: 4, at: 1 } as const
    const deadLetter = { ...died, code: 'handler-failed', message: text, diedAt: 1, blocks: false } as const
    const event = { topic: 'sold', key: text, id: 'event', headers: json, body: json, at: 1 }

    await home.append([waiting])
    const batch = await home.begin([], [])
    const record = { outcomes: [outcome], parked: [parked, plain], dead: [deadLetter], events: [event], stale: [text] }
    await batch.commit({ position: 4, done: [], blocked: [], ...record })

    const page = { after: 0, limit: 10, bytesMax: 10_000 }
    expect(await home.read(page)).toEqual([waiting])
    expect(await home.parked({ ...page, keys: [text, 'é'], keyLimit: 10 })).toEqual([parked, plain])
    expect((await home.blockedKeys()).map(({ key }) => key).sort()).toEqual(['é', text])
    expect((await home.outcomes([outcome.id])).get(outcome.id)).toEqual(outcome)
    expect(await home.deadLetters(page)).toEqual([deadLetter])
    expect(await home.events(10)).toMatchObject([event])
    // A key that the encoding can represent must be stored unescaped, because earlier releases look it up in that form.
    expect(await at.sql(`select from headrace.headrace_blocked_key where key = '"é"'`)).toHaveLength(1)
  })

  it('the queue stores messages, statuses and dead letters that contain any character', async () => {
    const engine = postgresQueue({ url: await newDatabaseIn(name), timeoutMs: 20_000 })
    onTestFinished(() => engine.close())
    const topic = await engine.declare({ name: 'sold', partitions: 1, messagesMax: 10, groups: ['mail'] })
    const message = { partition: 0, key: text, id: 'one', headers: { subject: text }, body: json, publishedAt: 1, availableAt: null }
    expect(await topic.append([message])).toEqual(['kept'])
    await topic.keepStatus('mail', 'one', json, 60_000)
    expect(await topic.status('mail', 'one')).toBe(json)

    const lease = await topic.lease({ group: 'mail', partition: 0, ttlMs: 60_000 })
    const taken = (await lease?.take({ messagesMax: 1, bytesMax: 10_000, waitMs: 0 })) ?? []
    expect(taken).toMatchObject([message])
    const reason = { code: 'handler-failed', message: text, attempts: 1 } as const
    for (const each of taken) await lease?.bury(each, reason)
    expect(await topic.deadLetters({ group: 'mail', limit: 10 })).toMatchObject([{ message, reason }])
  })

  async function connected(schema: string) {
    const participant = await postgres('shop', { url: await newDatabaseIn(name), schema }).connect()
    onTestFinished(() => participant.close())
    await participant.migrate()
    return participant
  }
  const lacking = { message: expect.stringContaining(name) }

  it('the saga log stores records and errors with any character, and refuses only an input that it cannot store', async () => {
    const log = participantSagaLog(await connected(postgresSagaSql))
    onTestFinished(() => log.close())
    const start = (id: string, input: string) => log.start({ id, name: 'saga/trip', gid: `shop_${id}`, input, owner: 'one' })
    const starts = await Promise.allSettled(['1', '"é"', '"😀"', '2'].map((input, id) => start(String(id), input)))
    expect(starts).toMatchObject([{ status: 'fulfilled' }, { status: 'fulfilled' }, { reason: lacking }, { status: 'fulfilled' }])

    await log.append({ id: '1', epoch: 1, after: 0, records: [json], end: { status: 'parked', error: json } })
    expect(await log.read(['1'])).toMatchObject([{ input: '"é"', error: json }])
    await log.redrive('1', json)
    expect(await log.records('1')).toEqual([json, json])
  })

  it("the outbox refuses a message that it cannot store, and stores a dead letter's reason with any character", async () => {
    const coordinator = await createCoordinator({
      deployment: 'shop',
      databases: [await connected(outboxSchema.postgres)],
      recovery: false,
    })
    onTestFinished(() => coordinator.close())
    const transact: Transact = (run) => coordinator.transaction({ databases: ['shop'] }, (tx) => run(tx.database('shop')))
    const add = (message: string) => transact((database) => addToOutbox(database, [{ topic: 'sold', message }]))
    expect(await Promise.allSettled([add('😀'), add('é')])).toMatchObject([{ reason: lacking }, { status: 'fulfilled' }])

    const feed = new OutboxFeed(transact, { batch: 10, pollMs: 25, leaseTtlMs: 60_000 })
    const refusal = { code: 'message-invalid', message: text, diedAt: 1 } as const
    await feed.moveToDeadLetters((await feed.readPage([])).items.map((item) => ({ item, refusal })))
    expect(await feed.listDeadLetters(0, 10)).toMatchObject([refusal])
  })

  it('locks refuse only a key that the encoding cannot represent', async () => {
    const locks = createLocks(postgresLocks({ url: await newDatabaseIn(name), timeoutMs: 20_000 }))
    onTestFinished(() => locks.close())
    const leases = await Promise.allSettled(['a', '😀', 'é'].map((key) => locks.acquire(key)))
    const refused = { code: 'lock-key-invalid', message: expect.stringContaining('encoding') }
    expect(leases).toMatchObject([{ status: 'fulfilled' }, { reason: refused }, { status: 'fulfilled' }])
  })
})
