/**
 * Writes a journal into a new home in PostgreSQL, for an app that names it. It goes on where the journal
 * ends, under its identity. The claim of the database is that of the journal, so no
 * other node makes a home there meanwhile.
 */
import { randomBytes } from 'node:crypto'
import type { Decision, ParticipantHandle } from '../../databases/participant-contract.ts'
import { holdEpoch, lockOf } from '../../databases/postgres/epoch-locks.ts'
import type { Part } from '../../connections/postgres/pipeline.ts'
import { decisionPart, raisedEpochs } from '../../databases/postgres/system-tables/statements.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { homeServerOf } from '../file-locations.ts'
import { fingerprinter } from '../fingerprints.ts'
import { insertOutcomes, locatorOf } from '../postgres/outcome-statements.ts'
import { mustBeHome, refuseOtherHome } from '../postgres/start.ts'
import * as sql from '../postgres/statements.ts'
import { firstTurns, lastSegment, withMore } from '../postgres/table-rotation.ts'
import { refuseOtherQueue } from '../queue-binding.ts'
import { closeSoon, deploymentOf, untilItAnswers } from '../servers/recovery.ts'
import type { Handover, Into } from './import-contract.ts'

/** Longest time for the statement of one page, in milliseconds. */
const pageMsMax = 60_000
/** Higher than that of any start of the release: a copy of the journal cannot go on beside home. */
const lastEpoch = 2 ** 48

export const intoPostgres: Into = async (handover) => {
  const { journal, options } = handover
  const participant = (await (homeServerOf(options) as ParticipantHandle).connect({ branchesMax: 1 })) as PostgresParticipant
  const name = `PostgreSQL '${participant.name}'`
  const patient = <T>(call: () => Promise<T>): Promise<T> => untilItAnswers(call, performance.now() + options.databaseWaitMs, options)
  /** The identity of the home that is there. */
  const found = async (): Promise<unknown> => {
    const row = (await participant.ask([sql.seeHome()]))[0]?.rows[0]
    refuseOtherHome(participant.name, row, { app: options.app, queue: null })
    return row?.['identity']
  }
  try {
    const identity = await patient(() => mustBeHome(participant, options).then(found))
    if (identity === journal.identity) {
      handover.refuseIfPutBack(name)
      return name
    }
    refuseOtherQueue(journal.file.path, journal.queue, options.queue)
    refuseIfFull(handover)
    const decisions = await handover.finishServers()
    // A commit whose answer was lost may have come through, also that of a start that was killed.
    await write(handover, participant, decisions).catch(async (error: unknown) => {
      handover.refuseIfStopped()
      if ((await patient(found)) !== journal.identity) throw error
    })
    return name
  } finally {
    await closeSoon(participant)
  }
}

/** Every outcome is kept for a whole retention from now on, so as many again must fit. */
function refuseIfFull({ journal, outcomesMax }: Handover): void {
  const { outcomes } = journal.counts
  if (outcomes * 2 <= outcomesMax) return
  throw new HeadraceError(
    'option-invalid',
    `outcomesMax is ${outcomesMax}, and ${journal.file.path} has ${outcomes} outcomes. This version refuses commands once outcomesMax is reached. Remove the option, or raise it to at least ${outcomes * 2}. Nothing was changed.`,
    { details: { option: 'outcomesMax' } },
  )
}

async function write(handover: Handover, participant: PostgresParticipant, decisions: readonly Decision[]): Promise<void> {
  const { journal, options } = handover
  const { identity, position, queue } = journal
  const fingerprintOf = fingerprinter(identity)
  let turns = firstTurns
  const held = { owner: identity, epoch: 1, batch: 0, position, openMs: 0, turns, tried: null, closed: true }
  // After a power cut the server keeps the session of the last try for hours. The lock of the journal proves that it is dead.
  const lock = lockOf(identity)
  await participant.endOlder(lock, held.epoch)
  const signal = options.stopping === undefined ? {} : { signal: options.stopping }
  const branch = await participant.begin({
    gid: 'home',
    statementTimeoutMs: pageMsMax,
    lockTimeoutMs: options.statementTimeoutMs,
    ...signal,
  })
  const each = async <T>(pages: Iterable<T[]>, partOf: (page: T[]) => Part): Promise<void> => {
    for (const page of pages) {
      await branch.ask([partOf(page)])
      await handover.between()
    }
  }
  try {
    await branch.ask([
      holdEpoch(lock, held.epoch - 1),
      sql.insertHome(options.app, identity, randomBytes(32).toString('base64url'), '', held, queue),
    ])
    await each(journal.outcomes(), (page) => {
      turns = withMore(turns, page.length, 0)
      const locators = page.map(({ id }) => locatorOf(lastSegment(turns), fingerprintOf(id)))
      return insertOutcomes(turns.current, page, locators)
    })
    for (const parked of [false, true]) await each(journal.commands(parked), (page) => sql.insertCommands(page, parked))
    await each(journal.deadLetters(), sql.insertLetters)
    let events = 0
    await each(journal.events(), (page) => {
      events += page.length
      return sql.insertEvents(events - page.length + 1, page)
    })
    await branch.ask([
      sql.moveHome(held, { ...held, turns }),
      sql.block(journal.blockedKeys()),
      ...decisions.map(decisionPart),
      raisedEpochs([{ deployment: deploymentOf(identity), partition: 0, epoch: lastEpoch }]),
    ])
    await handover.close()
    await branch.commitWith([])
  } catch (error) {
    await branch.abort()
    throw error
  }
}
