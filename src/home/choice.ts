/**
 * Which database is the home of an app that names none: the one that its data
 * has. Only an app without data gets the default of its definition.
 */
import { existsSync } from 'node:fs'
import type { ParticipantHandle } from '../databases/participant-contract.ts'
import { HeadraceError } from '../std/errors.ts'
import { within } from '../std/within.ts'
import type { HomeOptions } from './contract.ts'
import { filesOf, homeFileOf, homeServerOf } from './files.ts'
import { examine } from './sqlite/examine.ts'
import { type Glance, glanceAt } from './sqlite/look.ts'
import { isBeingReplaced } from './sqlite/replacement.ts'
import { claimOf, deploymentOf, untilItAnswers } from './take-over.ts'

/** Longest wait for a connection to close, in milliseconds. */
const closeMsMax = 500

/** Answers as `HomeOptions.home`. Changes nothing. Throws 'data-diverged', and 'engine-unavailable' after `databaseWaitMs`. */
export async function homeOfData(options: HomeOptions): Promise<string | null> {
  const files = filesOf(options).map((file) => ({ ...file, seen: glanceAt(file.path) }))
  const kept = files.find(({ path, seen }) => seen?.isHome === true || isBeingReplaced(path))
  if (kept !== undefined) return kept.name
  const file = homeFileOf({ ...options, home: null })
  const { path } = file
  const inItsPlace = files.find((each) => each.path === path)
  if (inItsPlace !== undefined) return inItsPlace.name
  if (files.some(({ seen }) => seen !== null) || isBeingReplaced(path)) return null
  const own = glanceAt(path)
  // One that cannot be read may be ours: the start says what is wrong with it.
  if (own === null && existsSync(path)) examine(file, true).reader?.close()
  if (own?.isHome !== true) return options.home
  const server = homeServerOf(options)
  if (!knows(own, options)) {
    if (options.home === null && files.length > 0) throw ofAnotherApp(path, own)
    return options.home
  }
  return server === undefined || (await belongsTo(own, server, options)) ? null : options.home
}

/** Apps may share a data directory: its `home.sqlite` is not theirs when it has only other databases. */
function knows({ databases }: Glance, options: HomeOptions): boolean {
  return databases.length === 0 || options.databases.some(({ name }) => databases.includes(name))
}

/** A database that is the only one now may have had a home in a file, beside others. Its claim tells. */
async function belongsTo({ identity }: Glance, server: ParticipantHandle, options: HomeOptions): Promise<boolean> {
  const participant = await server.connect({ branchesMax: 1 })
  try {
    const deadline = performance.now() + options.databaseWaitMs
    const claim = await untilItAnswers(() => participant.decision(claimOf(options.app)), deadline, options.stopping)
    return claim?.participants[0] === deploymentOf(identity)
  } finally {
    await within(participant.close(), closeMsMax)
  }
}

function ofAnotherApp(path: string, { databases }: Glance): HeadraceError {
  return new HeadraceError(
    'data-diverged',
    `${path} is the home of an app with other databases (${databases.join(', ')}). Give this app a data directory of its own, or name one of its files as home. Nothing was changed.`,
    { details: { path } },
  )
}
