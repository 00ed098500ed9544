/** What every home does alike with the commands that it keeps. */
import type { DeadLetter, Entry, KnownId, RedriveResult, StoredOutcome } from './contract.ts'

export interface Lookup {
  /** The outcome under an id, if it has one. */
  readonly decided: (id: string) => { readonly digest: string } | undefined
  /** The command that home keeps under an id. */
  readonly waiting: (id: string) => Pick<Entry, 'position' | 'digest'> | undefined
}

/** Which of the commands that home is asked to keep are new to it. An id counts once: the first of several is kept, and home says of the others what it knows. */
export function splitNewAndKnown(
  entries: readonly Entry[],
  { decided, waiting }: Lookup,
): { readonly fresh: Entry[]; readonly known: KnownId[] } {
  const fresh = new Map<string, Entry>()
  const known: KnownId[] = []
  for (const entry of entries) {
    const { id, position } = entry
    const outcome = decided(id)
    const existing = fresh.get(id) ?? waiting(id)
    if (outcome !== undefined) known.push({ id, known: 'decided', digest: outcome.digest })
    else if (existing === undefined) fresh.set(id, entry)
    else if (existing.position !== position) known.push({ id, known: 'waiting', digest: existing.digest })
  }
  return { fresh: [...fresh.values()], known }
}

/**
 * What home knows of a newer command under the id of a dead letter; undefined when
 * the letter may be tried again. A newer one that failed has changed nothing.
 */
function newerCommandState(
  { position }: DeadLetter,
  outcome: Pick<StoredOutcome, 'position' | 'status'> | undefined,
  waits: boolean,
): KnownId['known'] | undefined {
  if (waits) return 'waiting'
  return outcome === undefined || outcome.position === position || outcome.status === 'failed' ? undefined : 'decided'
}

/** The command of a dead letter, which is tried anew. */
function redrivenEntry(deadLetter: DeadLetter): Entry {
  const { code: _code, message: _message, diedAt: _diedAt, blocks: _blocks, ...entry } = deadLetter
  return { ...entry, attempts: 0, kills: 0, suspect: false }
}

/** What home knows of the ids and keys of dead letters. */
export interface RedriveContext {
  readonly outcomes: ReadonlyMap<string, Pick<StoredOutcome, 'position' | 'status'>>
  readonly waits: (id: string) => boolean
  /** The dead letters that block their keys. */
  readonly blocking: readonly Pick<DeadLetter, 'position' | 'key'>[]
}

export interface RedrivePlan {
  readonly results: RedriveResult[]
  /** The commands that wait again. */
  readonly parked: Entry[]
  /** The keys that go on. */
  readonly resumedKeys: string[]
}

/** What a redrive makes of dead letters, given in order of position. An id applies once: of two letters under one id the first waits again. */
export function planRedrive(deadLetters: readonly DeadLetter[], { outcomes, waits, blocking }: RedriveContext): RedrivePlan {
  const leaving = new Set(deadLetters.map(({ position }) => position))
  const stillBlocked = new Set(blocking.flatMap(({ position, key }) => (leaving.has(position) ? [] : [key])))
  const parked = new Map<string, Entry>()
  const results = deadLetters.map((deadLetter): RedriveResult => {
    const { position, id, key, blocks } = deadLetter
    const known = newerCommandState(deadLetter, outcomes.get(id), parked.has(id) || waits(id))
    if (known === undefined) parked.set(id, redrivenEntry(deadLetter))
    return { position, key, known, blocked: !stillBlocked.has(key) && (known === undefined || blocks) }
  })
  return { results, parked: [...parked.values()], resumedKeys: [...new Set(results.flatMap(({ key, blocked }) => (blocked ? [key] : [])))] }
}
