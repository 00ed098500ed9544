/**
 * Builds the pages of a search for follow-ups. A search may have to read millions of rows, so each layer assembles its
 * page from bounded *parts*: the owner from ranges of rows, an agent from the partial pages of its partitions, and the
 * command line from the partial pages of a node.
 */
import type { FollowUpSearch } from './follow-up-contract.ts'

/** A partial search reads no further part after this time, so that it ends well within the timeout of a request. */
export const partialSearchMs = 500
/** The follow-up with which a page reaches this size as JSON is the last one. */
const pageBytesMax = 4 * 1024 ** 2

interface Part {
  /** All matches up to `next`, in order of number. */
  readonly followUps: readonly { readonly number: number }[]
  readonly next: number | null
}

/** Reads parts until the page is full and a further match is known, or until the search ends. Other members come from the last part. */
export async function fillPage<Page extends Part>(search: FollowUpSearch, read: (rest: FollowUpSearch) => Promise<Page>): Promise<Page> {
  const endsAt = search.isPartial === true ? performance.now() + partialSearchMs : Number.POSITIVE_INFINITY
  const followUps: Part['followUps'][number][] = []
  for (let after = search.after, bytes = 0; ;) {
    const part = await read({ ...search, after, limit: Math.max(1, search.limit - followUps.length), isPartial: true })
    for (const followUp of part.followUps) {
      if (followUps.length === search.limit || bytes >= pageBytesMax) return { ...part, followUps, next: followUps.at(-1)?.number ?? after }
      followUps.push(followUp)
      bytes += JSON.stringify(followUp).length
    }
    if (part.next === null || performance.now() >= endsAt) return { ...part, followUps }
    after = part.next
  }
}
