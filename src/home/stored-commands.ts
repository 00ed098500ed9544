/** The logic for storing and redriving commands that all home implementations share. */
import type { DeadLetter, Entry, KnownId, RedriveResult, StoredOutcome } from './contract.ts'

export interface Lookup {
  readonly decided: (id: string) => { readonly digest: string } | undefined
  readonly waiting: (id: string) => Pick<Entry, 'position' | 'digest'> | undefined
}

/** If several of the commands have the same id, only the first is new, and the others are reported as known. */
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
 * Returns the state of a newer command that has reused a dead letter's id, or undefined if the dead letter may be
 * redriven. A newer command that failed has changed no data, so it does not prevent the redrive.
 */
function newerCommandState(
  { position }: DeadLetter,
  outcome: Pick<StoredOutcome, 'position' | 'status'> | undefined,
  waits: boolean,
): KnownId['known'] | undefined {
  if (waits) return 'waiting'
  return outcome === undefined || outcome.position === position || outcome.status === 'failed' ? undefined : 'decided'
}

/** Converts a dead letter back to a waiting command, and resets its failure counters. */
function redrivenEntry(deadLetter: DeadLetter): Entry {
  const { code: _code, message: _message, stack: _stack, diedAt: _diedAt, blocks: _blocks, placeholderOf: _, ...entry } = deadLetter
  return { ...entry, attempts: 0, kills: 0, suspect: false }
}

/** The stored state that `planRedrive` needs about the ids and keys of the dead letters. */
export interface RedriveContext {
  readonly outcomes: ReadonlyMap<string, Pick<StoredOutcome, 'position' | 'status'>>
  readonly waits: (id: string) => boolean
  /** The dead letters that currently block their keys. */
  readonly blocking: readonly Pick<DeadLetter, 'position' | 'key'>[]
}

export interface RedrivePlan {
  readonly results: RedriveResult[]
  /** The commands that the redrive queues again. */
  readonly parked: Entry[]
  /** The blocked keys whose commands can run again after the redrive. */
  readonly resumedKeys: string[]
  /** The numbers of the follow-ups that are due again. */
  readonly rescheduled: number[]
  /** The ids whose outcomes must be deleted, because their commands will run again. */
  readonly ids: string[]
}

/** `deadLetters` must be in order of position. An id is applied only once, so only its first dead letter is queued again. */
export function planRedrive(deadLetters: readonly DeadLetter[], { outcomes, waits, blocking }: RedriveContext): RedrivePlan {
  const leaving = new Set(deadLetters.map(({ position }) => position))
  const stillBlocked = new Set(blocking.flatMap(({ position, key }) => (leaving.has(position) ? [] : [key])))
  const parked = new Map<string, Entry>()
  const rescheduled = new Map<string, number>()
  const results = deadLetters.map((deadLetter): RedriveResult => {
    const { position, id, key, blocks, followUp } = deadLetter
    const known = newerCommandState(deadLetter, outcomes.get(id), parked.has(id) || rescheduled.has(id) || waits(id))
    if (known === undefined && followUp?.failure !== undefined) {
      rescheduled.set(id, followUp.number)
      return { position, key, known, blocked: false, rescheduled: followUp.number }
    }
    if (known === undefined && followUp?.keepsPlace === true) {
      rescheduled.set(id, followUp.number)
      parked.set(id, { ...redrivenEntry(deadLetter), followUp: undefined, placeholderOf: followUp })
      return { position, key, known, blocked: !stillBlocked.has(key), rescheduled: followUp.number, isParked: true }
    }
    if (known === undefined) parked.set(id, redrivenEntry(deadLetter))
    return { position, key, known, blocked: !stillBlocked.has(key) && (known === undefined || blocks) }
  })
  return {
    results,
    parked: [...parked.values()],
    resumedKeys: [...new Set(results.flatMap(({ key, blocked }) => (blocked ? [key] : [])))],
    rescheduled: [...rescheduled.values()],
    ids: [...new Set([...parked.keys(), ...rescheduled.keys()])],
  }
}

/**
 * Home's field `tried` holds the position of a command that runs alone, or the negated size of a batch. No command has
 * a negative position.
 */
export const triedBatch = (size: number | undefined): { readonly tried?: number } => (size === undefined ? {} : { tried: -size })

export const batchSizeIn = (tried: number | null): number | null => (tried !== null && tried < 0 ? -tried : null)
