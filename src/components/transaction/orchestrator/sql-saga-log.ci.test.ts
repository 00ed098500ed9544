import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import type { Participant } from '../../../databases/participant-contract.ts'
import type { SagaLog } from './log-contract.ts'
import { mysql } from '../../../entries/mysql.ts'
import { postgres } from '../../../entries/postgres.ts'
import { sagaLogConformance } from '../../../../test/support/transaction/saga-log-conformance.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import { enqueueSaga } from './new-run.ts'
import { createOrchestrator } from './orchestrator.ts'
import { participantSagaLog } from './sql-saga-log.ts'
import { defineSaga } from '../saga/saga.ts'
import { mysqlSagaSql, postgresSagaSql } from './tables.ts'

for (const engine of ['postgres', 'mariadb'] as const) {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`a saga log in a database${missing === null ? '' : ` (${missing})`}`, () => {
    let url: string
    const participants: Participant[] = []

    const connect = async (at = url): Promise<Participant> => {
      const participant =
        engine === 'postgres'
          ? await postgres('sagas', { url: at, schema: postgresSagaSql }).connect()
          : await mysql('sagas', { url: at, schema: mysqlSagaSql }).connect()
      participants.push(participant)
      return participant
    }
    beforeAll(async () => {
      url = await newDatabase(engine)
      await (await connect()).migrate()
      await (await connect()).migrate()
    }, 60_000)
    afterAll(() => Promise.all(participants.map((each) => each.close())))

    let shared = 0
    sagaLogConformance({ describe, it }, engine, {
      // The log clients share a few participants, because database connections are expensive.
      open: async (): Promise<SagaLog> => {
        if (participants.length < 5) await connect()
        shared += 1
        return participantSagaLog(participants[shared % participants.length] as Participant)
      },
    })

    it('reports the correct result of a commit whose connection was lost', async () => {
      const proxy = await TcpProxy.to(Number(new URL(url).port))
      try {
        const through = await connect(url.replace(/:\d+\//, `:${proxy.port}/`))
        const log = participantSagaLog(through)
        await log.start({ id: 'lost', name: 'saga/lost', gid: 'test_1', input: '{}', owner: 'me' })
        let after = 0
        for (let number = 0; number < 10; number += 1) {
          const write = log.append({ id: 'lost', epoch: 1, after, records: [String(number)] })
          await new Promise(setImmediate)
          if (number % 2 === 0) setTimeout(() => proxy.drop(), number)
          const code = await write.then(
            () => null,
            (error: { code: string }) => error.code,
          )
          const [run] = await participantSagaLog(participants[0] as Participant).read(['lost'])
          // If the append reported success, the record must exist. If it reported an error, the record must not exist.
          expect([code, run?.records]).toEqual([code, code === null ? after + 1 : after])
          after = run?.records ?? 0
        }
        await log.close()
      } finally {
        await proxy.close()
      }
    })

    it('retries a write whose session was terminated before its commit was sent', async () => {
      const proxy = await TcpProxy.to(Number(new URL(url).port))
      onTestFinished(() => proxy.close())
      const through = await connect(url.replace(/:\d+\//, `:${proxy.port}/`))
      const begin = through.begin.bind(through)
      through.begin = async (start) => {
        through.begin = begin
        const branch = await begin(start)
        await branch.database.sql`select 1`
        proxy.drop()
        return branch
      }
      const log = participantSagaLog(through)
      expect(await log.start({ id: 'ended', name: 'saga/ended', gid: 'test_1', input: '{}', owner: 'me' })).toMatchObject({ created: true })
      await log.close()
    })

    it('returns an existing run from start() while another session has locked its row', async () => {
      const [participant] = participants as [Participant]
      const log = participantSagaLog(participant)
      const run = { id: 'held', name: 'saga/held', gid: 'test_1', input: '{}', owner: 'me' }
      await log.start(run)
      const holder = await participant.begin({ gid: 'holder', statementTimeoutMs: 20_000 })
      await holder.database.selectIn('saga_run', 'id', ['held'], { lock: true })
      onTestFinished(() => holder.abort())
      expect(await log.start(run)).toMatchObject({ created: false, run: { owner: 'me' } })
      await log.close()
    })

    it('releases the runs of a machine that became unreachable in the middle of a write', async () => {
      const proxy = await TcpProxy.to(Number(new URL(url).port))
      onTestFinished(() => proxy.close())
      const through = await connect(url.replace(/:\d+\//, `:${proxy.port}/`))
      const log = participantSagaLog(participants[0] as Participant, { statementTimeoutMs: 20_000 })
      await log.start({ id: 'cut', name: 'saga/cut', gid: 'test_1', input: '{}', owner: 'lost' })
      const cut = Promise.withResolvers<void>()
      const begin = through.begin.bind(through)
      through.begin = async (start) => {
        const branch = await begin({ ...start, statementTimeoutMs: 20_000 })
        branch.commit = () => {
          proxy.hold()
          cut.resolve()
          return new Promise(() => {})
        }
        return branch
      }
      const write = participantSagaLog(through, { statementTimeoutMs: 1_000 }).append({ id: 'cut', epoch: 1, after: 0, records: ['1'] })
      // If the test machine pauses, the server may terminate the session before the write reaches its commit.
      write.catch(() => cut.resolve())
      await cut.promise
      await log.leave('lost')
      expect(await log.read(['cut'])).toMatchObject([{ owner: '', records: 0 }])
      await log.close()
    })

    it('finds no run for an invalid id, and does not fail concurrent calls because of that id', async () => {
      const log = participantSagaLog(participants[0] as Participant)
      const odd = 'trip–1\0'
      const start = log.start({ id: 'beside', name: 'saga/beside', gid: 'test_1', input: '{}', owner: 'me' })
      const results = await Promise.all([start, log.redrive(odd, '{}'), log.read([odd]), log.records(odd)])
      expect(results).toMatchObject([{ created: true }, false, [], []])
      await log.close()
    })

    it('does not let the runs of one saga starve the runs of another saga', async () => {
      const log = participantSagaLog(participants[0] as Participant)
      for (const id of ['few', 'many-1', 'many-2', 'many-3'])
        await log.start({ id, name: `saga/${id.split('-')[0]}`, gid: 'test_1', input: '{}', owner: '' })
      const claim = () => log.claim({ owner: 'me', from: [''], names: ['saga/many', 'saga/few'], limit: 1 })
      expect([...(await claim()), ...(await claim())].map(({ id }) => id)).toContain('few')
      await log.close()
    })

    it('works with two orchestrators, and with runs that the app starts in its own transaction', async () => {
      const did: string[] = []
      const saga = defineSaga('mail', {
        input: z.object({ to: z.string() }),
        steps: (steps) =>
          steps
            .step('write', { do: ({ input, id }) => did.push(id) > 0 && `dear ${input.to}`, undo: () => undefined })
            .step('send', { do: ({ results }) => results.write, final: true }),
      })
      const [participant] = participants as [Participant]
      const enqueue = async (id: string, ends: 'commit' | 'abort'): Promise<void> => {
        const branch = await participant.begin({ gid: `enqueue_${id}_${ends}`, statementTimeoutMs: 5_000 })
        expect(await enqueueSaga(branch.database, saga, id, { to: 'ann' }, { deployment: 'test' })).toBe(true)
        await branch[ends]()
      }
      const open = (index: number) =>
        createOrchestrator({
          deployment: 'test',
          log: participantSagaLog(participants[index] as Participant),
          runs: [saga],
          pollMs: 10,
          beatMs: 50,
          // Use a long lease, because no process dies in this test.
          leaseMs: 60_000,
        })
      const both = [open(0), open(1)] as const
      const ids = Array.from({ length: 20 }, (_, index) => `m${index}`)
      await Promise.all(ids.slice(0, 10).map((id) => both[0].start(saga, id, { to: 'ann' })))
      for (const id of ids.slice(10)) {
        await enqueue(id, 'abort')
        expect(await both[1].get(id)).toBeNull()
        await enqueue(id, 'commit')
      }
      both[1].wake()
      for (const id of ids)
        expect(await both[1].wait(saga, id)).toEqual({ status: 'completed', results: { write: 'dear ann', send: 'dear ann' } })
      expect(did.sort()).toEqual([...ids].sort())
      await Promise.all(both.map((each) => each.close()))
    })
  })
}
