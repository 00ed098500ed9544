/** An app that holds a seat for a while, and sells it if the buyer pays in time. With CRON, a schedule also records its times. */
import { accept, command, defineApp, followUp, giveUp, reject, table } from 'headrace'
import { z } from 'zod'
import { callService, home, recordStep, steps } from './databases.mjs'

const onSeat = {
  input: z.object({ seat: z.string(), hold: z.string(), forMs: z.number().optional() }),
  key: ({ seat }) => seat,
  tables: { seats: table(home, 'seat').key('seat'), ...steps },
}

function changeSeat(context, state, step) {
  const { seat, hold } = context.input
  context.tables.seats.upsert({ seat, state, hold: state === 'free' ? null : hold })
  recordStep(context, step, hold)
}

export const hold = command('seat.hold', {
  ...onSeat,
  async run(context) {
    const { input, tables } = context
    if ((await tables.seats.get(input.seat))?.hold) return reject('taken')
    changeSeat(context, 'held', 'held')
    return accept(null, { send: [followUp(release, input, { afterMs: input.forMs, name: `hold:${input.seat}` })] })
  },
})

/** This handler deliberately does not check the seat's state, so only the cancellation protects a paid seat. */
const release = command('seat.release', {
  ...onSeat,
  internal: true,
  run(context) {
    changeSeat(context, 'free', 'released')
    return accept()
  },
})

export const pay = command('seat.pay', {
  ...onSeat,
  async run(context) {
    const { input, tables } = context
    if ((await tables.seats.get(input.seat))?.hold !== input.hold) return reject('hold-ended')
    changeSeat(context, 'paying', 'paying')
    return accept(null, { send: [followUp(charge, input)], cancel: [`hold:${input.seat}`] })
  },
})

const charge = command('seat.charge', {
  ...onSeat,
  performOptions: { retryBaseMs: 20, retryMaxMs: 200 },
  async perform(context) {
    const response = await callService(context, context.input.hold)
    if (response.givesUp) throw giveUp('The card has expired.')
    return response
  },
  onPerformFailed(context) {
    changeSeat(context, 'free', 'unpaid')
    return accept()
  },
  run(context) {
    if (context.performed.paid) changeSeat(context, 'sold', 'sold')
    else changeSeat(context, 'free', 'declined')
    return accept()
  },
})

const tick = command('clock.tick', {
  input: z.null(),
  key: () => 'clock',
  internal: true,
  tables: steps,
  run(context) {
    recordStep(context, 'tick', String(context.dueAt))
    return accept()
  },
})

const { CRON: cron } = process.env

export default defineApp({
  name: 'seats',
  home,
  commands: [hold, release, pay, charge, tick],
  schedules: cron === undefined ? {} : { tick: { cron, command: tick, input: null } },
})
