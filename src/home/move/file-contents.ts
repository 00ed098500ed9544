/** Reads the contents of a home in a SQLite file, in pages of a bounded size. Every row's checksum is verified. */
import type { Decision } from '../../databases/participant-contract.ts'
import type { StoredOutcome } from '../contract.ts'
import type { AppFile } from '../sqlite/app-file.ts'
import type { FileMarker } from '../sqlite/last-batch-marker.ts'
import { corruptFileError } from '../sqlite/records/checksum.ts'
import { type OutcomeRow, outcomesIn } from '../sqlite/records/outcomes.ts'
import type { Records } from '../sqlite/records/records.ts'
import type { HomeContents } from './postgres-writer.ts'

/** The limits of one page. Events are limited only by their number, so their pages are shorter. */
const limit = 2_048
const bytesMax = 4 * 1024 ** 2
const eventsMax = 128

export function contentsOf(file: AppFile, records: Records, decisions: readonly Decision[]): HomeContents {
  const { home: identity, epoch, batch, position, openMs, open, tried, queue } = file.marker as FileMarker
  const { commands, dead, events, followUps } = records
  const { schedules, location } = followUps.summary()
  return {
    ...{ identity, epoch, batch, position: position ?? 0, openMs: openMs ?? 0, tried, closed: open !== 1, queue, decisions },
    outcomes: outcomePages(file, records.outcomes.size, openMs ?? 0),
    commands: (parked) => pages('position', (after) => commands.read({ after, limit, bytesMax }, parked)),
    blockedKeys: commands.blockedKeys(),
    deadLetters: pages('position', (after) => dead.list(after, limit, bytesMax)),
    events: pages('n', (after) => events.list(eventsMax, after)),
    positions: records.positions(),
    followUps: { schedules, location, pages: pages('number', (after) => followUps.list({ after, limit })) },
  }
}

function* pages<Key extends string, Item extends Record<Key, number>>(key: Key, readAfter: (after: number) => Item[]): Generator<Item[]> {
  for (let page = readAfter(Number.MIN_SAFE_INTEGER); page.length > 0; page = readAfter((page.at(-1) as Item)[key])) yield page
}

/** An outcome expires with the page of ids that lists it. The newest outcomes are in no such page yet, and get the time `nowMs`. */
function* outcomePages(file: AppFile, expected: number, nowMs: number): Generator<{ outcomes: StoredOutcome[]; openMs: number }> {
  const rows = file.statement(
    `select n, outcomes, crc, coalesce((select open_ms from headrace_id_page where last >= n order by last limit 1), ?) as openMs
     from headrace_outcome order by n`,
  )
  let [page, bytes, found] = [{ outcomes: [] as StoredOutcome[], openMs: 0 }, 0, 0]
  for (const row of rows.iterate(nowMs) as Iterable<OutcomeRow & { openMs: number }>) {
    if (page.outcomes.length >= limit || bytes >= bytesMax || row.openMs > page.openMs) {
      if (page.outcomes.length > 0) yield page
      ;[page, bytes] = [{ outcomes: [], openMs: Math.max(page.openMs, row.openMs) }, 0]
    }
    const outcomes = outcomesIn(file, row)
    page.outcomes.push(...outcomes.filter((outcome) => outcome !== null))
    bytes += row.outcomes.length
    found += outcomes.length
  }
  if (found < expected) throw corruptFileError(file, `${expected - found} of its outcomes are missing`)
  if (page.outcomes.length > 0) yield page
}
