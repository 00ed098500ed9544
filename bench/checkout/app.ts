/** The checkout as a Headrace app: hold a seat until a timer releases it, pay, charge the card, and send a mail. */
import { accept, command, defineApp, followUp, reject, table } from 'headrace'
import { postgres } from 'headrace/postgres'
import { callService, holdMs, priceCents, seatInput as input } from './contract.ts'

type Seat = { seat: string; buyer: string; state: 'held' | 'paying' | 'sold'; receipt: string | null }

const tickets = postgres('tickets', { url: process.env['BENCH_URL'] as string })
const seats = table<Seat>(tickets, 'seat').key('seat')
const performOptions = { concurrency: Number(process.env['BENCH_CONCURRENCY']) }

const release = command('seat.release', {
  internal: true,
  input,
  key: ({ seat }) => seat,
  tables: { seats },
  run({ input: { seat }, tables: { seats } }) {
    seats.delete(seat)
    return accept()
  },
})

const hold = command('seat.hold', {
  input,
  key: ({ seat }) => seat,
  tables: { seats },
  async run({ input, tables: { seats } }) {
    if ((await seats.get(input.seat)) !== null) return reject('taken')
    seats.insert({ ...input, state: 'held', receipt: null })
    return accept(null, { send: [followUp(release, input, { afterMs: holdMs, name: `hold:${input.seat}` })] })
  },
})

const mail = command('seat.mail', {
  input,
  key: ({ seat }) => seat,
  performOptions,
  perform: ({ input, id, signal }) => callService('/mails', id, input, signal),
  run: () => accept(),
})

const charge = command('seat.charge', {
  input,
  key: ({ seat }) => seat,
  tables: { seats },
  performOptions,
  perform: ({ input, id, signal }) => callService('/charges', id, { ...input, cents: priceCents }, signal),
  run({ input, performed: receipt, tables: { seats } }) {
    seats.update(input.seat, { state: 'sold', receipt })
    return accept(null, { send: [followUp(mail, input)] })
  },
})

const pay = command('seat.pay', {
  input,
  key: ({ seat }) => seat,
  tables: { seats },
  async run({ input, tables: { seats } }) {
    const row = await seats.get(input.seat)
    if (row?.state !== 'held' || row.buyer !== input.buyer) return reject('hold-ended')
    seats.update(input.seat, { state: 'paying' })
    return accept(null, { send: [followUp(charge, input)], cancel: [`hold:${input.seat}`] })
  },
})

export default defineApp({ name: 'tickets', commands: [hold, release, pay, charge, mail] })
