/**
 * A ticket shop with holds that expire, payments, mail, a waiting list and refunds.
 *
 *   npx headrace run examples/tickets/services.ts
 *   npx headrace start examples/tickets/app.ts
 *
 * A buyer has at most one ticket for each event. A ticket has these states:
 *
 *   waiting ──> held ──> paying ──> sold ──> refunding ──> refunded
 *
 * A ticket starts as `held` if a seat is free. A declined card turns `paying` back into `held`. The end of a hold
 * deletes the ticket. If the event is cancelled during a payment, `paying` leads straight to `refunding`.
 */
import { accept, command, defineApp, followUp, type IdentifyOptions, query, reject, table } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

export const shop = sqlite('tickets', {
  schema: `
    create table if not exists events (
      id text primary key not null,
      organizer text not null,
      state text not null,
      cents integer not null,
      hold_ms integer not null,
      seats integer not null,
      free integer not null check (free >= 0),
      waiting integer not null check (waiting >= 0)
    );
    create table if not exists tickets (
      event text not null,
      buyer text not null,
      state text not null,
      seat integer,
      place integer not null,
      hold_ends_at integer not null,
      charge text,
      primary key (event, buyer)
    );
    create index if not exists tickets_state on tickets (event, state);
    create index if not exists tickets_seat on tickets (event, seat) where seat is not null`,
})

type Event = {
  id: string
  organizer: string
  state: 'on-sale' | 'cancelled'
  cents: number
  hold_ms: number
  seats: number
  free: number
  waiting: number
}
type State = 'waiting' | 'held' | 'paying' | 'sold' | 'refunding' | 'refunded'
/** `seat` is null if the buyer takes any seat. */
type Ticket = {
  event: string
  buyer: string
  state: State
  seat: number | null
  place: number
  hold_ends_at: number
  charge: string | null
}

const events = table<Event>(shop, 'events').key('id')
const tickets = table<Ticket>(shop, 'tickets').key('event', 'buyer')

/** A cancellation and the seat map read an event's tickets with one `find`, which returns at most 10,000 rows. */
const seatsMax = 10_000
const waitingMax = 1_000

/** A proxy in front of the app authenticates the caller and sets this header. Make sure that no request can bypass the proxy. */
const identify: IdentifyOptions = {
  headers: ['x-forwarded-user'],
  check: ({ headers: { 'x-forwarded-user': id = '' } }) => (/^[\w.@-]{1,64}$/.test(id) ? { tenant: id, caller: { id } } : null),
}

const person = z.object({ id: z.string() })
const event = z.string().regex(/^[\w-]{1,64}$/)
// A follow-up inherits the caller of its cause, who may be the organizer or another buyer. So its input names the buyer.
const ticketKey = z.object({ event, buyer: z.string() })
const byEvent = ({ event }: { event: string }): string => event
const holdName = (event: string, buyer: string): string => `hold:${event}:${buyer}`

const servicesUrl = process.env['SERVICES_URL'] ?? 'http://127.0.0.1:4000'

/** Calls a service. The service recognises a repeated call by its id. An error makes Headrace retry the call. */
async function post<Result>(path: string, { id, input, signal }: { id: string; input: unknown; signal: AbortSignal }): Promise<Result> {
  const headers = { 'content-type': 'application/json', 'idempotency-key': id }
  const response = await fetch(`${servicesUrl}${path}`, { method: 'POST', headers, body: JSON.stringify(input), signal })
  const body = await response.text()
  if (!response.ok) throw new Error(`${path} responded with ${response.status}: ${body}`)
  return JSON.parse(body) as Result
}

export const create = command('event.create', {
  summary: 'Put an event on sale. You become its organizer.',
  input: z.object({
    event,
    seats: z.int().min(1).max(seatsMax),
    cents: z.int().min(1).max(1_000_000),
    holdSeconds: z.int().min(1).max(86_400).default(600),
  }),
  caller: person,
  key: byEvent,
  tables: { events },
  async run({ input: { event, seats, cents, holdSeconds }, caller, tables: { events } }) {
    if ((await events.get(event)) !== null) return reject('event-exists')
    events.insert({ id: event, organizer: caller.id, state: 'on-sale', cents, hold_ms: holdSeconds * 1000, seats, free: seats, waiting: 0 })
    return accept()
  },
})

export const hold = command('ticket.hold', {
  summary: 'Hold a ticket for one seat or for any seat. If no seat is free, you join the waiting list.',
  input: z.object({ event, seat: z.int().min(1).max(seatsMax).optional() }),
  caller: person,
  key: byEvent,
  tables: { events, tickets },
  async run({ input: { event, seat = null }, caller: { id: buyer }, position, acceptedAt, tables: { events, tickets } }) {
    const [sale, ticket, onSeat] = await Promise.all([
      events.get(event),
      tickets.get({ event, buyer }),
      seat === null ? [] : tickets.find({ event, seat }),
    ])
    if (sale?.state !== 'on-sale') return reject('not-on-sale')
    if (ticket !== null) return reject('ticket-exists', `You already have a ticket, which is ${ticket.state}.`)
    if (onSeat.length > 0 || (seat ?? 0) > sale.seats) return reject('seat-unavailable', `Seat ${seat} is not available.`)

    if (sale.free === 0) {
      if (sale.waiting >= waitingMax) return reject('sold-out')
      events.add(event, { waiting: 1 })
      tickets.insert({ event, buyer, state: 'waiting', seat: null, place: position, hold_ends_at: 0, charge: null })
      return accept({ state: 'waiting' })
    }
    const endsAt = acceptedAt + sale.hold_ms
    events.add(event, { free: -1 })
    tickets.insert({ event, buyer, state: 'held', seat, place: position, hold_ends_at: endsAt, charge: null })
    return accept({ state: 'held' }, { send: [followUp(expire, { event, buyer }, { at: endsAt, name: holdName(event, buyer) })] })
  },
})

/** Ends a hold. A payment cancels this follow-up by its name, so the ticket is still held whenever the command runs. */
const expire = command('ticket.expire', {
  input: ticketKey,
  key: byEvent,
  internal: true,
  tables: { events, tickets },
  async run({ input: { event, buyer }, acceptedAt, tables: { events, tickets } }) {
    const [sale, ticket, [next]] = await Promise.all([
      events.get(event),
      tickets.get({ event, buyer }),
      tickets.find({ event, state: 'waiting' }, { orderBy: { place: 'asc' }, limit: 1 }),
    ])
    tickets.delete({ event, buyer })
    if (sale?.state !== 'on-sale' || next === undefined) {
      events.add(event, { free: 1 })
      return accept()
    }

    const offered = { event, buyer: next.buyer }
    const endsAt = acceptedAt + sale.hold_ms
    events.add(event, { waiting: -1 })
    tickets.update(offered, { state: 'held', seat: ticket?.seat ?? null, hold_ends_at: endsAt })
    return accept(null, {
      // The command sends itself. TypeScript can infer its type only if `send` is a function.
      send: () => [
        followUp(expire, offered, { at: endsAt, name: holdName(event, next.buyer) }),
        followUp(mail, { to: next.buyer, text: `A ticket for ${event} is now held for you.` }),
      ],
    })
  },
})

export const pay = command('ticket.pay', {
  summary: 'Pay for the ticket that you hold. The query ticket.state shows the result.',
  // `card` is a token from the payment provider. Inputs are stored, so never send a card number.
  input: z.object({ event, card: z.string().min(1).max(64) }),
  caller: person,
  key: byEvent,
  tables: { events, tickets },
  async run({ input: { event, card }, caller: { id: buyer }, tables: { events, tickets } }) {
    const [sale, ticket] = await Promise.all([events.get(event), tickets.get({ event, buyer })])
    if (sale?.state !== 'on-sale') return reject('not-on-sale')
    if (ticket?.state !== 'held') return reject('not-held')

    tickets.update({ event, buyer }, { state: 'paying' })
    // The hold must not end while the result of the charge is unknown, however long the payment service is down.
    return accept(null, { cancel: [holdName(event, buyer)], send: [followUp(charge, { event, buyer, card, cents: sale.cents })] })
  },
})

export const charge = command('ticket.charge', {
  input: ticketKey.extend({ card: z.string(), cents: z.int() }),
  key: byEvent,
  tables: { events, tickets },
  performOptions: { timeoutMs: 10_000, retryBaseMs: 200 },
  // A declined card is a result, not an error. The service then returns no charge.
  perform: (context) => post<{ charge: string | null }>('/charges', context),
  async run({ input: { event, buyer }, performed: { charge }, tables: { events, tickets } }) {
    // Other commands have run during the call, so the event may have been cancelled in the meantime.
    const [sale, ticket] = await Promise.all([events.get(event), tickets.get({ event, buyer })])
    if (charge === null) {
      tickets.update({ event, buyer }, { state: 'held' })
      return accept(null, {
        send: [
          // If the time of the hold has run out during the payment, the hold ends immediately.
          followUp(expire, { event, buyer }, { at: ticket?.hold_ends_at, name: holdName(event, buyer) }),
          followUp(mail, { to: buyer, text: `Your card was declined for ${event}.` }),
        ],
      })
    }
    if (sale?.state !== 'on-sale') {
      tickets.update({ event, buyer }, { state: 'refunding', charge })
      return accept(null, { send: [followUp(refund, { event, buyer, charge })] })
    }
    tickets.update({ event, buyer }, { state: 'sold', charge })
    return accept(null, { send: [followUp(mail, { to: buyer, text: `Here is your ticket for ${event}.` })] })
  },
})

export const cancel = command('event.cancel', {
  summary: 'Cancel your event, and refund every ticket.',
  input: z.object({ event }),
  caller: person,
  key: byEvent,
  tables: { events, tickets },
  timeoutMs: 5_000,
  async run({ input: { event }, caller, tables: { events, tickets } }) {
    const [sale, sold] = await Promise.all([events.get(event), tickets.find({ event, state: 'sold' })])
    if (sale !== null && sale.organizer !== caller.id) return reject('not-the-organizer')
    if (sale?.state !== 'on-sale') return reject('not-on-sale')

    events.update(event, { state: 'cancelled' })
    // A ticket that is being paid for has no charge to refund yet. `ticket.charge` sends its refund.
    for (const { buyer } of sold) tickets.update({ event, buyer }, { state: 'refunding' })
    const refunds = sold.map(({ buyer, charge }) => followUp(refund, { event, buyer, charge: charge as string }))
    return accept({ refunds: refunds.length }, { send: refunds })
  },
})

export const refund = command('ticket.refund', {
  input: ticketKey.extend({ charge: z.string() }),
  key: byEvent,
  tables: { tickets },
  // Each command has its own concurrency, so thousands of refunds do not delay the charges for other events.
  performOptions: { timeoutMs: 10_000, retryBaseMs: 200, concurrency: 50 },
  perform: (context) => post<null>('/refunds', context),
  run({ input: { event, buyer }, tables: { tickets } }) {
    tickets.update({ event, buyer }, { state: 'refunded' })
    return accept(null, { send: [followUp(mail, { to: buyer, text: `${event} is cancelled. Your money is refunded.` })] })
  },
})

export const mail = command('mail.send', {
  input: z.object({ to: z.string(), text: z.string() }),
  key: ({ to }) => `mail:${to}`,
  perform: (context) => post<null>('/mails', context),
  run: () => accept(),
})

export const ticketState = query('ticket.state', {
  summary: 'The state of your ticket for an event.',
  input: z.object({ event }),
  caller: person,
  tables: { tickets },
  live: true,
  load: async ({ event }, { tickets }, { caller }) => (await tickets.get({ event, buyer: caller.id }))?.state ?? 'none',
})

/** The query uses SQL because it needs an aggregate. */
export const sales = query('event.sales', {
  summary: 'How many tickets of an event are in each state.',
  input: z.object({ event }),
  databases: { shop },
  async load({ event }, { shop }) {
    const rows = await shop.sql<{ state: State; count: number }>`
      select state, count(*) as count from tickets where event = ${event} group by state order by state`
    return Object.fromEntries(rows.map(({ state, count }) => [state, count]))
  },
})

/** All watchers of an event share one result, which shows everyone who sits where. */
export const seatMap = query('seat.map', {
  summary: 'The ticket on each seat of an event, or null for a free seat.',
  input: z.object({ event }),
  tables: { events, tickets },
  live: 'public',
  async load({ event }, { events, tickets }) {
    const sale = await events.get(event)
    const taken = await tickets.find({ event, state: { not: 'waiting' } }, { orderBy: { place: 'desc' } })
    const chosen = new Map(taken.map((ticket) => [ticket.seat, ticket]))
    // The tickets for any seat fill the seats that nobody has chosen, from the front.
    const others = taken.filter(({ seat }) => seat === null)
    return Array.from({ length: sale?.seats ?? 0 }, (_, index) => {
      const ticket = chosen.get(index + 1) ?? others.pop()
      return ticket === undefined ? null : { buyer: ticket.buyer, state: ticket.state }
    })
  },
})

export default defineApp({
  name: 'tickets',
  identify,
  commands: [create, hold, expire, pay, charge, cancel, refund, mail],
  queries: [ticketState, sales, seatMap],
})
