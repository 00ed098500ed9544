/** Reads the index of the outcomes for a new owner, page by page, beside its batches. It never gives up. */
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors.ts'
import { insist } from '../../std/insist.ts'
import type { Lifetime } from '../../std/lifetime.ts'
import { errorMessage } from '../../std/thrown.ts'
import type { Hold } from './hold.ts'
import { locatorOf, locatorsAfter } from './outcome-statements.ts'
import type { ReadLocators } from './outcomes.ts'

/** Locators of one page. It grows while pages are quick: a row that was not vacuumed yet may cost a read of the disk. */
const pageMin = 256
const pageMax = 32_768
const quickMs = 50
const slowMs = 250
const retryBaseMs = 50
const retryMsMax = 5_000
/** The log tells of a page that has failed so often in a row. */
const triesUntold = 8

export interface LocatorSource {
  readonly app: string
  readonly participant: PostgresParticipant
  readonly hold: Hold
  readonly life: Lifetime
}

/** What it returns rejects only when home is closed, or has failed. */
export function locatorReader({ app, participant, hold, life }: LocatorSource): ReadLocators {
  let limit = pageMin

  async function page(table: number, after: number): Promise<{ readonly last: number; readonly bytes: Buffer } | null> {
    const startedAt = performance.now()
    const [result] = await participant.ask([locatorsAfter(table, after, limit)])
    const { owner, last, locators } = result?.rows[0] ?? {}
    // A server that knows of this owner has all that was written before it. One that was behind may not.
    if (owner !== hold.now.owner) throw new HeadraceError('engine-unavailable', `PostgreSQL '${participant.name}' names another owner.`)
    const ms = performance.now() - startedAt
    if (ms < quickMs) limit = Math.min(pageMax, limit * 2)
    else if (ms > slowMs) limit = Math.max(pageMin, limit / 2)
    return last == null ? null : { last: Number(last), bytes: Buffer.from(String(locators), 'hex') }
  }

  function passes(error: unknown, tries: number): boolean {
    limit = pageMin
    if (life.isOver || hold.hasFailed) return false
    const message = `The ids that home remembers cannot be read, and each new command costs a search there meanwhile: ${errorMessage(error)}`
    if (tries === triesUntold) tell('headrace:notice', () => ({ app, level: 'warn', message }))
    return true
  }

  return async ({ table, segment }, isWanted, take) => {
    const end = locatorOf(segment + 1, 0)
    for (let after = locatorOf(segment, 0) - 1; after < end && isWanted(); ) {
      life.check()
      const how = { passes, signal: life.signal, baseMs: retryBaseMs, maxMs: retryMsMax }
      const read = await insist(async () => (isWanted() ? page(table, after) : null), how)
      if (read === null) return
      const words = new DataView(read.bytes.buffer, read.bytes.byteOffset, read.bytes.length)
      // The last page reaches into the next segment.
      for (let at = 0; at < words.byteLength; at += 8)
        if (words.getInt32(at) >> 8 === segment) take(words.getUint8(at + 3), words.getInt32(at + 4))
      after = read.last
    }
  }
}
