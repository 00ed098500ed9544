/**
 * Keeps the latest rejected follow-ups, because no caller receives their outcomes. A *kind* is a command with a code.
 * Each kind has its own limit, so that a frequent and harmless rejection does not displace a rare one.
 */
import type { Entry, StoredOutcome } from '../../home/contract.ts'
import type { FollowUpOrigin } from '../../home/follow-up-contract.ts'
import { matchesId } from '../../home/history-search.ts'
import type { RejectedFollowUp, RejectionFilter, RejectionList } from '../../link/history-contract.ts'
import { dropOldest } from '../../std/collections/drop-oldest.ts'
import { rounded } from '../../std/text/format.ts'
import { shortened, summaryOfOutcome } from './summaries.ts'

const codesPerCommandMax = 20
const keptPerKindMax = 50
const inputCharactersMax = 2_000

interface Kind {
  count: number
  /** Oldest first. */
  readonly kept: RejectedFollowUp[]
}

export const newestFirst = (a: RejectedFollowUp, b: RejectedFollowUp): number => b.at - a.at || b.position - a.position

export class Rejections {
  /** The kinds by command and code. The code that occurred last is the last one of its command. */
  readonly #kinds = new Map<string, Map<string, Kind>>()

  add({ command, key, input }: Entry, { cause, dueAt }: FollowUpOrigin, outcome: StoredOutcome, code: string, ms: number): void {
    const { detail } = JSON.parse(outcome.body) as { detail?: string }
    const byCode = this.#kinds.getOrInsertComputed(command, () => new Map<string, Kind>())
    const kind = byCode.get(code) ?? { count: 0, kept: [] }
    byCode.delete(code)
    dropOldest(byCode.set(code, kind), codesPerCommandMax)
    kind.count += 1
    // A text may be a slice of a much larger text, which only a copy releases.
    const rejection = structuredClone({
      ...summaryOfOutcome({ ...outcome, code }),
      ...{ code, key, ms: rounded(ms), cause, dueAt },
      detail: shortened(detail) ?? null,
      input: input.length > inputCharactersMax ? null : input,
    })
    if (kind.kept.push(rejection) > keptPerKindMax) kind.kept.shift()
  }

  get all(): RejectedFollowUp[] {
    return [...this.#kinds.values()].flatMap((byCode) => [...byCode.values()].flatMap(({ kept }) => kept))
  }

  list(filter: RejectionFilter): Omit<RejectionList, 'since'> {
    const kinds = [...this.#kinds].flatMap(([command, byCode]) =>
      [...byCode].map(([code, { count, kept }]) => ({ command, code, count, lastAt: kept.at(-1)?.at ?? 0 })),
    )
    const matching = this.all.filter(
      ({ ref, key, code }) => matchesId(filter, ref) && (filter.key ?? key) === key && (filter.code ?? code) === code,
    )
    return { kinds: kinds.sort((a, b) => b.lastAt - a.lastAt), followUps: matching.sort(newestFirst).slice(0, filter.limit) }
  }
}
