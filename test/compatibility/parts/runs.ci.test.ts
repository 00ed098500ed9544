import { mysql } from '../../../src/entries/mysql.ts'
import { postgres } from '../../../src/entries/postgres.ts'
import { sqlite, sqliteSagaLog } from '../../../src/entries/sqlite.ts'
import {
  barrier,
  createOrchestrator,
  defineSaga,
  defineTcc,
  defineThreePhase,
  participantSagaLog,
} from '../../../src/components/transaction/index.ts'
import { expect, it } from 'vitest'
import { z } from 'zod'
import { type Release, releases } from '../releases.ts'
import { closedAtEnd, describeOn, storedDatabase, storedFile } from './stored.ts'

const input = z.object({ state: z.string() })

async function open(name: 'sqlite' | 'postgres' | 'mariadb', release: Release) {
  if (name === 'sqlite') {
    const file = storedFile(release, 'runs/runs.sqlite')
    return { participant: closedAtEnd(await sqlite('runs', { file }).connect()), log: closedAtEnd(sqliteSagaLog({ file })) }
  }
  const url = await storedDatabase(release, `runs/${name}.sql`, name)
  const participant = closedAtEnd(await (name === 'postgres' ? postgres : mysql)('runs', { url }).connect())
  return { participant, log: participantSagaLog(participant) }
}

for (const name of ['sqlite', 'postgres', 'mariadb'] as const)
  describeOn(name === 'sqlite' ? [] : [name], `runs in ${name}`, () => {
    it.each(releases)('stored by %s resume where they stopped, and repeat no completed call', async (release) => {
      const { log } = await open(name, release)
      const calls: string[] = []
      const call = ({ id, operation }: { id: string; operation: string }): string => {
        calls.push(`${id} ${operation}`)
        return 'sent'
      }
      const saga = defineSaga('saga', {
        input,
        steps: (steps) => steps.step('book', { do: call, undo: call }).step('send', { do: call, final: true }),
      })
      const tcc = defineTcc('tcc', { input, participants: (all) => all.participant('book', { try: call, confirm: call, cancel: call }) })
      const three = defineThreePhase('three', {
        input,
        participants: { book: { canCommit: call, preCommit: call, doCommit: call, abort: call } },
      })
      const runs = [saga, tcc, three]
      const orchestrator = closedAtEnd(
        createOrchestrator({ deployment: 'shop', log, runs, pollMs: 20, beatMs: 50, leaseMs: 300, retentionMs: 3_650 * 86_400_000 }),
      )
      const parked = (await orchestrator.parked()).map(({ id }) => id)
      expect(parked).toEqual(['saga-parked', 'tcc-parked', 'three-parked'])
      for (const id of parked) await orchestrator.redrive(id)
      await expect.poll(async () => (await orchestrator.list()).map(({ status }) => status)).toEqual(Array(9).fill('completed'))
      for (const state of ['done', 'middle']) {
        const again = await orchestrator.start(saga, `saga-${state}`, { state })
        expect([again.created, await again.wait()]).toEqual([false, { status: 'completed', results: { book: 'seat 7', send: 'sent' } }])
      }
      const last = { saga: 'do', tcc: 'confirm', three: 'do-commit' }
      expect(calls.sort()).toEqual(
        Object.entries(last).flatMap(([run, operation]) => [`${run}-middle ${operation}`, `${run}-parked ${operation}`]),
      )
    })

    it.each(releases)('stored by %s leave a barrier that still recognizes their calls', async (release) => {
      const { participant } = await open(name, release)
      const branch = await participant.begin({ gid: `barrier_${releases.indexOf(release)}`, statementTimeoutMs: 10_000 })
      const pass = (gid: string, operation: 'try' | 'confirm') =>
        barrier(branch.database, { gid, branch: 'book', operation, attempt: 2 }, () => 'new')
      expect(await pass('tried', 'try')).toEqual({ outcome: 'repeated', answer: 'seat 7' })
      expect(await pass('tried', 'confirm')).toEqual({ outcome: 'done', answer: 'new' })
      await expect(pass('cancelled', 'try')).rejects.toMatchObject({ code: 'call-late' })
      await branch.abort()
    })
  })
