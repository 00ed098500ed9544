/**
 * A model-based test of home. It applies random appends, batches, redrives, outcome expiries and restarts to both a
 * real home and an in-memory model. The two must agree at every step.
 */
import assert from 'node:assert/strict'
import { repeatCount } from '../tiers.ts'
import type { TestRunner } from '../lock/lock-conformance.ts'
import { createRandom, type Random } from '../../../src/std/random.ts'
import { errorMessage } from '../../../src/std/errors/thrown-values.ts'
import { testSeed as seed } from '../random-seed.ts'
import type { Entry, Home, RedriveResult, StoredOutcome } from '../../../src/home/contract.ts'
import { allOf, commitOf, deadLetterOf, entryOf, everything, type OnStore, outcomeOf } from './harness.ts'

const stepsPerRun = repeatCount({ some: 150, all: 200 })
const keys = ['a', 'b', 'c']
const options = { outcomeRetentionMs: 0 }

class Model {
  readonly waiting = new Map<number, Entry>()
  readonly parked = new Map<number, Entry>()
  readonly dead = new Map<number, { readonly entry: Entry; readonly blocks: boolean }>()
  readonly outcomes = new Map<string, StoredOutcome>()
  readonly blocked = new Map<string, number | null>()
  position = 0
  /** The number of outcomes that home should count. A redrive deletes an outcome, but home keeps counting that outcome until it expires. */
  decided = 0

  ordered(entries: ReadonlyMap<number, Entry>, key?: string): Entry[] {
    return [...entries.values()].filter((entry) => key === undefined || entry.key === key).sort((a, b) => a.position - b.position)
  }

  freeIfEmpty(key: string): void {
    if (this.blocked.get(key) !== null && this.ordered(this.parked, key).length === 0) this.blocked.delete(key)
  }

  counts() {
    const stored = [...this.waiting.values(), ...this.parked.values()]
    const oldest = stored.sort((a, b) => a.position - b.position)[0]
    return {
      waiting: stored.length,
      waitingBytes: stored.reduce((sum, { input }) => sum + input.length, 0),
      parked: this.parked.size,
      outcomes: this.decided,
      dead: this.dead.size,
      blockedKeys: this.blocked.size,
      events: 0,
      deadEvents: 0,
      followUps: 0,
      oldestAcceptedAt: oldest?.acceptedAt ?? null,
    }
  }
}

async function step(home: Home, model: Model, random: Random): Promise<void> {
  if (random.chance(0.03)) return expireOutcomes(home, model)
  const roll = random.int(10)
  if (roll < 3) return append(home, model, random)
  if (roll < 7) return applyBatch(home, model, random)
  if (roll < 8) return suspect(home, model, random)
  return redriveOrDrop(home, model, random)
}

async function append(home: Home, model: Model, random: Random): Promise<void> {
  const entries = Array.from({ length: random.between(1, 5) }, () => {
    model.position += 1
    const id = `id-${random.int(400)}`
    return entryOf(model.position, { id, key: random.pick(keys), input: 'x'.repeat(random.int(50)), digest: `digest-of-${id}` })
  })
  const known = await home.append(entries)
  const expected: unknown[] = []
  for (const entry of entries) {
    const { id } = entry
    const waits = [...model.waiting.values(), ...model.parked.values()].some((other) => other.id === id)
    if (model.outcomes.has(id)) expected.push({ id, known: 'decided', digest: `digest-of-${id}` })
    else if (waits) expected.push({ id, known: 'waiting', digest: `digest-of-${id}` })
    else model.waiting.set(entry.position, entry)
  }
  assert.deepEqual(known, expected)
}

/**
 * Applies a batch of either the first waiting commands or the parked commands of one key. At most one command fails. If
 * it blocks its key, the later commands of that key are parked.
 */
async function applyBatch(home: Home, model: Model, random: Random): Promise<void> {
  const due = random.chance(0.4) ? random.pick(keys) : null
  // A key that is blocked by a dead letter is never retried.
  if (due !== null && model.blocked.get(due) === null) return
  const from = due === null ? model.waiting : new Map(model.ordered(model.parked, due).map((entry) => [entry.position, entry]))
  const batch = model.ordered(from).slice(0, random.between(1, 6))
  const isBlocked = (entry: Entry): boolean => entry.key !== due && model.blocked.has(entry.key)
  const chosen = random.chance(0.4) ? random.pick([...batch, null]) : null
  const failed = chosen !== null && !isBlocked(chosen) ? chosen : null
  const dies = random.chance(0.5)
  const blocks = failed !== null && (!dies || random.chance(0.5))
  const blocked = batch.filter(
    (entry) => isBlocked(entry) || (blocks && failed !== null && entry.key === failed.key && entry.position > failed.position),
  )
  const done = batch.filter((entry) => entry !== failed && !blocked.includes(entry))
  // Some dead letters have no outcome, because older versions let such outcomes expire.
  const isKnown = random.chance(0.7)
  const outcomes = [
    ...done.map((entry) => outcomeOf(entry, random.pick(['committed', 'rejected']))),
    ...(failed !== null && dies && isKnown ? [outcomeOf(failed, 'failed')] : []),
  ]
  const again = failed !== null && !dies ? [{ ...failed, attempts: failed.attempts + 1 }] : []
  const retryAt = dies ? null : random.int(1_000)
  const gone = failed !== null && dies ? [...done, failed] : done
  await commitOf(home, {
    position: model.position,
    outcomes,
    done: gone.map(({ position }) => position),
    parked: [...blocked, ...again],
    blocked: blocks && failed !== null ? [{ key: failed.key, retryAt }] : [],
    dead: failed !== null && dies ? [deadLetterOf(failed, blocks)] : [],
  })
  for (const { position } of batch) {
    model.waiting.delete(position)
    model.parked.delete(position)
  }
  for (const outcome of outcomes) model.outcomes.set(outcome.id, outcome)
  model.decided += outcomes.length
  for (const entry of [...blocked, ...again]) model.parked.set(entry.position, entry)
  if (blocks && failed !== null) model.blocked.set(failed.key, retryAt)
  if (due !== null) model.freeIfEmpty(due)
  if (failed !== null && dies) model.dead.set(failed.position, { entry: failed, blocks })
}

async function suspect(home: Home, model: Model, random: Random): Promise<void> {
  const first = model.ordered(model.waiting)[0]
  if (first === undefined) return
  await home.suspect([first.position])
  model.waiting.delete(first.position)
  const attempts = random.int(2)
  if (attempts > 0) await home.recordAttempt(first.position)
  model.parked.set(first.position, { ...first, suspect: true, attempts: first.attempts + attempts })
  if (!model.blocked.has(first.key)) model.blocked.set(first.key, 0)
}

/** Expires outcomes. The retention time is zero, so all outcomes are deleted except those of dead letters. */
async function expireOutcomes(home: Home, model: Model): Promise<void> {
  while ((await home.prune()) > 0);
  for (const { id, position } of model.outcomes.values()) if (!model.dead.has(position)) model.outcomes.delete(id)
  model.decided = model.outcomes.size
}

/** Redrives or drops a random dead letter. Sometimes it picks a position that has no dead letter. */
async function redriveOrDrop(home: Home, model: Model, random: Random): Promise<void> {
  const position = random.pick([...model.dead.keys(), model.position + 1])
  const deadLetter = model.dead.get(position)
  model.dead.delete(position)
  const drops = random.chance(0.5)
  const result = drops ? await home.drop(position) : ((await home.redrive([position]))[0] ?? null)
  if (deadLetter === undefined) return assert.equal(result, null)
  const { entry } = deadLetter
  assert.equal(result?.key, entry.key)
  const outcome = model.outcomes.get(entry.id)
  const waits = [...model.waiting.values(), ...model.parked.values()].some(({ id }) => id === entry.id)
  const known = waits ? 'waiting' : outcome === undefined || outcome.status === 'failed' ? undefined : 'decided'
  if (!drops) assert.equal((result as RedriveResult).known, known)
  const { key } = entry
  const isBlocked = [...model.dead.values()].some(({ entry, blocks }) => blocks && entry.key === key)
  if (!drops && known === undefined) {
    assert.equal(result?.blocked, !isBlocked)
    model.outcomes.delete(entry.id)
    model.parked.set(position, { ...entry, attempts: 0, suspect: false })
    if (!isBlocked || !model.blocked.has(key)) model.blocked.set(key, 0)
    return
  }
  const unblocks = deadLetter.blocks && !isBlocked
  assert.equal(result?.blocked, unblocks)
  if (!unblocks) return
  model.blocked.set(key, 0)
  model.freeIfEmpty(key)
}

async function assertMatchesModel(home: Home, model: Model): Promise<void> {
  assert.deepEqual(await home.counts(), model.counts())
  assert.partialDeepStrictEqual(model.counts(), { ...home.liveCounts })
  assert.deepEqual(await home.read(everything), model.ordered(model.waiting))
  for (const key of keys) assert.deepEqual(await home.parked(allOf(key)), model.ordered(model.parked, key))
  assert.deepEqual(
    (await home.deadLetters({ after: 0, limit: 1_000 })).map(({ position, blocks }) => [position, blocks]),
    [...model.dead].sort(([a], [b]) => a - b).map(([position, { blocks }]) => [position, blocks]),
  )
  assert.deepEqual(
    await home.blockedKeys(),
    keys
      .filter((key) => model.blocked.has(key))
      .map((key) => ({ key, retryAt: model.blocked.get(key), parked: model.ordered(model.parked, key).length })),
  )
  assert.deepEqual(await home.outcomes([...model.outcomes.keys()]), model.outcomes)
}

export function homeModel({ describe }: Pick<TestRunner, 'describe'>, engine: string, onStore: OnStore): void {
  describe(`home (${engine})`, () => {
    onStore('behaves like a simple model for any sequence of calls, including restarts', async (open) => {
      const random = createRandom(seed)
      const model = new Model()
      try {
        let home = await open(options)
        for (let count = 0; count < stepsPerRun; count++) {
          await step(home, model, random)
          if (random.chance(0.03)) {
            await home.close()
            home = await open(options)
          }
          if (count % 10 === 0) await assertMatchesModel(home, model)
        }
        await assertMatchesModel(home, model)
      } catch (error) {
        throw new Error(`with HEADRACE_SEED=${seed}: ${errorMessage(error)}`, { cause: error })
      }
    })
  })
}
