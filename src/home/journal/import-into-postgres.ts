/**
 * Imports the journal of version 0.1.0 into a new home in PostgreSQL, for an app that explicitly specifies this home.
 *
 * The new home continues where the journal ends, and takes the journal's identity. The database is already claimed
 * under that identity, so no other node can create a home in it during the import.
 */
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { refuseOtherQueue } from '../command-queue-check.ts'
import { homeServerOf } from '../file-locations.ts'
import { readExistingHome, removeUnusedHome } from '../move/existing-home.ts'
import { type HomeContents, writeHome } from '../move/postgres-writer.ts'
import { prepareHomeDatabase, refuseOtherHome } from '../postgres/start.ts'
import { closeWithTimeout, retryWhileUnavailable } from '../servers/recovery.ts'
import type { ImportTarget } from './import-contract.ts'
import type { Journal } from './journal.ts'

export const importIntoPostgres: ImportTarget = async (journalImport) => {
  const { journal, options } = journalImport
  const participant = (await (homeServerOf(options) as ParticipantHandle).connect({ branchesMax: 1 })) as PostgresParticipant
  const name = `PostgreSQL '${participant.name}'`
  try {
    const read = () => prepareHomeDatabase(participant, options).then(() => readExistingHome(participant))
    const existing = await retryWhileUnavailable(read, performance.now() + options.databaseWaitMs, options)
    if (existing !== null) refuseOtherHome(participant.name, { app: existing.app }, { app: options.app, queue: null })
    if (existing?.identity === journal.identity) {
      journalImport.refuseIfRestored(name)
      return name
    }
    refuseOtherQueue(journal.file.path, journal.queue, options.queue)
    journalImport.refuseIfFull()
    // A node without the journal may have started first. The other servers have refused it, after it had created its home.
    if (existing?.isUsed === false) await removeUnusedHome(participant, existing, options)
    const decisions = await journalImport.finishServers()
    await writeHome(participant, { ...contentsOf(journal), decisions }, options, journalImport).catch((error: unknown) => {
      journalImport.refuseIfStopped()
      throw error
    })
    return name
  } finally {
    await closeWithTimeout(participant)
  }
}

function contentsOf(journal: Journal): Omit<HomeContents, 'decisions'> {
  const { identity, epoch, position, queue } = journal
  function* outcomes(): HomeContents['outcomes'] {
    for (const page of journal.outcomes()) yield { outcomes: page, openMs: 0 }
  }
  function* events(): HomeContents['events'] {
    let n = 0
    for (const page of journal.events()) yield page.map((event) => ({ ...event, n: ++n }))
  }
  return {
    ...{ identity, epoch, position, queue, batch: 0, openMs: 0, tried: null, closed: true },
    outcomes: outcomes(),
    commands: (parked) => journal.commands(parked),
    blockedKeys: journal.blockedKeys(),
    deadLetters: journal.deadLetters(),
    events: events(),
  }
}
