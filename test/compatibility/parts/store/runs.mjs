/**
 * Saves a saga, a TCC transaction and a three-phase commit in each saga log, each in three states: done, parked, and in
 * the middle of the last call. Also saves a barrier that has recorded a TCC `try` call, and a `cancel` call that had no
 * `try` before it.
 */
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { sqlite, sqliteSagaLog } from 'headrace/sqlite'
import * as transaction from 'headrace/transaction'
import { z } from 'zod'

const { barrier, createOrchestrator, defineSaga, defineTcc, defineThreePhase, participantSagaLog } = transaction

const input = z.object({ state: z.string() })
const limits = { retriesMax: 1, retryBaseMs: 1 }
const first = () => 'seat 7'
let noteLastCall = () => {}
const last = ({ input: { state } }) => {
  if (state === 'parked') throw new Error('out of paper')
  noteLastCall()
  return state === 'middle' ? new Promise(() => {}) : 'sent'
}
const runs = [
  defineSaga('saga', {
    input,
    steps: (saga) => saga.step('book', { do: first, undo: first }).step('send', { do: last, final: true, ...limits }),
  }),
  defineTcc('tcc', {
    input,
    participants: (tcc) => tcc.participant('book', { try: first, confirm: last, cancel: first, finishLimits: limits }),
  }),
  defineThreePhase('three', {
    input,
    participants: { book: { canCommit: first, preCommit: first, doCommit: last, abort: first, finishLimits: limits } },
  }),
]

export async function store({ folder, start, dumpOf }) {
  const file = join(mkdtempSync(join(tmpdir(), 'headrace-store-')), 'runs.sqlite')
  const urls = { postgres: await start('postgres'), mariadb: await start('mariadb') }
  const handles = {
    sqlite: sqlite('runs', { file, schema: transaction.sqliteBarrierSql }),
    postgres: postgres('runs', { url: urls.postgres, schema: transaction.postgresSagaSql + transaction.postgresBarrierSql }),
    mariadb: mysql('runs', { url: urls.mariadb, schema: transaction.mysqlSagaSql + transaction.mysqlBarrierSql }),
  }
  for (const [name, handle] of Object.entries(handles)) {
    const participant = await handle.connect()
    await participant.migrate()
    const branch = await participant.begin({ gid: 'barrier', statementTimeoutMs: 5_000 })
    await barrier(branch.database, { gid: 'tried', branch: 'book', operation: 'try', attempt: 1 }, first)
    await barrier(branch.database, { gid: 'cancelled', branch: 'book', operation: 'cancel', attempt: 1 }, first)
    await branch.commit()
    const log = name === 'sqlite' ? sqliteSagaLog({ file }) : participantSagaLog(participant)
    const orchestrator = createOrchestrator({ deployment: 'shop', log, runs, closeTimeoutMs: 0 })
    for (const run of runs)
      for (const state of ['done', 'parked', 'middle']) {
        const lastCall = new Promise((resolve) => {
          noteLastCall = resolve
        })
        const started = await orchestrator.start(run, `${run.name}-${state}`, { state })
        await (state === 'middle' ? lastCall : started.wait())
      }
    if (name === 'sqlite') new DatabaseSync(file).exec(`vacuum into '${join(folder, 'runs.sqlite')}'`)
    else writeFileSync(join(folder, `${name}.sql`), dumpOf(urls[name]))
    await orchestrator.close()
    await participant.close()
  }
}
