/**
 * A queue of due follow-ups in which tenants take turns. The lanes of `perform` use it, so that one tenant's backlog
 * does not delay the calls of another tenant.
 *
 * Each tenant may hold a *share* of the queue's memory. The queue reads on to the end of the due rows, and *skips* the
 * rows of a tenant whose share is full. It remembers only the range of each tenant's skipped rows, and reads that range
 * again when the tenant runs low. A tenant's rows thus keep their order.
 */
import type { FollowUpStore, LanePlace, StoredFollowUp } from '../../home/follow-up-contract.ts'
import { type DueFollowUp, DueQueue, pageBytesMax, pageRowsMax, sizeOf } from './due-queue.ts'

/** The tenants divide this many rows, and `pageBytesMax`. A share is at least one row, and at most one page. */
const sharedRows = 4_096
/** While this many tenants have due rows in the queue, further tenants wait in the order of the lane. */
const tenantsMax = 2_048
/** The queue reads nothing while it holds this many bytes. */
const bytesMax = 64 * 1024 ** 2

interface Usage {
  rows: number
  bytes: number
}

/** The places behind `after`, up to and including `last`. */
interface Range {
  readonly after: LanePlace
  readonly last: LanePlace
}

interface Tenant extends Usage {
  readonly items: Set<DueFollowUp>
  skipped: Range | null
}

const placeOf = ({ due, number }: StoredFollowUp): LanePlace => ({ due: due as number, number })
const isBefore = (a: LanePlace, b: LanePlace): boolean => a.due < b.due || (a.due === b.due && a.number < b.number)

const isBelowShare = ({ rows, bytes }: Usage, tenantCount: number, part = 1): boolean =>
  rows === 0 || (rows < part * Math.min(pageRowsMax, sharedRows / tenantCount) && bytes < (part * pageBytesMax) / tenantCount)

export class FairDueQueue extends DueQueue {
  /** The tenants that have rows in memory or skipped rows, in the order of their turns. */
  readonly #tenants = new Map<string, Tenant>()
  #hasJustRefilled = false

  /** Yields one follow-up of each tenant in turn. A tenant drops out once `isWanted` returns false for it. */
  override *values(isWanted: (tenant: string) => boolean = () => true): Generator<DueFollowUp> {
    let round: Iterable<Iterator<DueFollowUp, undefined>> = this.#tenants.values().map(({ items }) => items.values())
    for (let isLast = false; !isLast;) {
      const nextRound: Iterator<DueFollowUp, undefined>[] = []
      for (const items of round) {
        const item = items.next().value
        if (item === undefined || !isWanted(item.row.tenant)) continue
        yield item
        nextRound.push(items)
      }
      round = nextRound
      isLast = nextRound.length === 0
    }
  }

  override needsRead(now: number): boolean {
    return this.bytes < bytesMax && (this.#mayReadOn(now) || this.#rangeToRefill() !== undefined)
  }

  #mayReadOn(now: number): boolean {
    return this.nextDue <= now && this.#tenants.size < tenantsMax
  }

  #rangeToRefill(): Range | undefined {
    for (const tenant of this.#tenants.values())
      if (tenant.skipped !== null && isBelowShare(tenant, this.#tenants.size, 0.5)) return tenant.skipped
    return undefined
  }

  /** Reads on and refills in turn, so that neither can starve the other. */
  override async read(store: FollowUpStore, now: number, isNew: (row: StoredFollowUp) => boolean): Promise<readonly StoredFollowUp[]> {
    const range = this.#hasJustRefilled && this.#mayReadOn(now) ? undefined : this.#rangeToRefill()
    this.#hasJustRefilled = range !== undefined
    if (range === undefined) return this.#keepShares(await super.read(store, now, isNew), new Map())
    const { after, last } = range
    const { rows, isFull } = await store.due({ lane: this.lane, after, until: last.due, limit: pageRowsMax, bytesMax: pageBytesMax })
    const covered = this.#cover({ after, last: isFull ? placeOf(rows.at(-1) as StoredFollowUp) : last })
    const wanted = rows.filter((row) => {
      const own = covered.get(row.tenant)
      return own !== undefined && isBefore(own.after, placeOf(row)) && !isBefore(own.last, placeOf(row)) && isNew(row)
    })
    // The clock has been set back, so a skipped row may not be due any more.
    for (const row of wanted) if ((row.due as number) > now) super.expect(placeOf(row))
    return this.#keepShares(
      wanted.filter(({ due }) => (due as number) <= now),
      covered,
    )
  }

  /** Removes a page from the skipped ranges that begin within it. Returns the removed part of each tenant's range. */
  #cover(page: Range): Map<string, Range> {
    const covered = new Map<string, Range>()
    for (const [name, tenant] of this.#tenants) {
      const { skipped } = tenant
      if (skipped === null || isBefore(skipped.after, page.after) || !isBefore(skipped.after, page.last)) continue
      tenant.skipped = isBefore(page.last, skipped.last) ? { after: page.last, last: skipped.last } : null
      covered.set(name, { after: skipped.after, last: tenant.skipped === null ? skipped.last : page.last })
      if (tenant.skipped === null && tenant.rows === 0) this.#tenants.delete(name)
    }
    return covered
  }

  /** Returns the rows that fit into their tenants' shares, and skips the rest. A row does not overtake the skipped rows of its tenant. */
  #keepShares(rows: readonly StoredFollowUp[], refilled: ReadonlyMap<string, unknown>): StoredFollowUp[] {
    const tenantCount = new Set([...this.#tenants.keys(), ...rows.map(({ tenant }) => tenant)]).size
    const usages = new Map<string, Usage>()
    return rows.filter((row) => {
      const { rows = 0, bytes = 0, skipped = null } = this.#tenants.get(row.tenant) ?? {}
      const usage = usages.getOrInsertComputed(row.tenant, () => ({ rows, bytes }))
      const fits = (skipped === null || refilled.has(row.tenant)) && isBelowShare(usage, tenantCount)
      if (fits) Object.assign(usage, { rows: usage.rows + 1, bytes: usage.bytes + sizeOf(row) })
      else this.#skip(row.tenant, placeOf(row))
      return fits
    })
  }

  #skip(name: string, place: LanePlace): void {
    const tenant = this.#tenantOf(name)
    const before = { due: place.due, number: place.number - 1 }
    const { after = before, last = place } = tenant.skipped ?? {}
    tenant.skipped = { after: isBefore(before, after) ? before : after, last: isBefore(last, place) ? place : last }
  }

  #tenantOf(name: string): Tenant {
    return this.#tenants.getOrInsertComputed(name, () => ({ items: new Set(), rows: 0, bytes: 0, skipped: null }))
  }

  override hasUnread(now: number): boolean {
    return super.hasUnread(now) || this.#tenants.values().some(({ skipped }) => skipped !== null)
  }

  /** The count may include running calls of other tenants. */
  override async countUnread(store: FollowUpStore, now: number): Promise<number> {
    let from = this.after
    for (const { skipped } of this.#tenants.values()) if (skipped !== null && isBefore(skipped.after, from)) from = skipped.after
    const inMemory = super.values().reduce((count, { row }) => count + (isBefore(from, placeOf(row)) ? 1 : 0), 0)
    return Math.max(0, (await super.countUnread(store, now, from)) - inMemory)
  }

  override rewind(): void {
    super.rewind()
    this.#tenants.clear()
  }

  /** A row of a known tenant is skipped right away if it is the next to be read, which saves reading it twice. */
  override expect(place: LanePlace, tenant?: string): void {
    if (tenant === undefined || !this.#tenants.has(tenant) || !this.isNext(place.number)) return super.expect(place)
    this.#skip(tenant, place)
    this.after = place
  }

  override hasPlaceFor({ number, tenant: name }: StoredFollowUp): boolean {
    const tenant = this.#tenants.get(name)
    if (!this.isNext(number) || this.bytes >= bytesMax) return false
    return tenant === undefined ? this.#tenants.size < tenantsMax : tenant.skipped === null && isBelowShare(tenant, this.#tenants.size)
  }

  override add(item: DueFollowUp): void {
    const tenant = this.#tenantOf(item.row.tenant)
    super.add(item)
    tenant.items.add(item)
    tenant.rows += 1
    tenant.bytes += sizeOf(item.row)
  }

  /** The tenant has had its turn, and goes to the end. */
  override delete(number: number): DueFollowUp | undefined {
    const item = super.delete(number)
    if (item === undefined) return undefined
    const tenant = this.#tenantOf(item.row.tenant)
    tenant.items.delete(item)
    tenant.rows -= 1
    tenant.bytes -= sizeOf(item.row)
    this.#tenants.delete(item.row.tenant)
    if (tenant.rows > 0 || tenant.skipped !== null) this.#tenants.set(item.row.tenant, tenant)
    return item
  }
}
