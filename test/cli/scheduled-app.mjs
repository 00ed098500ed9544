/** A test app whose callers choose which follow-up is sent. Its service fails while the file SERVICE_DOWN exists. */
import { existsSync } from 'node:fs'
import { accept, command, defineApp, followUp } from 'headrace'
import { z } from 'zod'

const input = z.object({ seat: z.string() })
const key = ({ seat }) => seat
const perform = ({ id }) => {
  if (existsSync(process.env.SERVICE_DOWN ?? '')) throw new Error('the service is down')
  return { receipt: id }
}
const fail = () => {
  throw new Error('no such seat')
}

const sent = [
  command('hold.expire', { input, key, internal: true, run: () => accept() }),
  command('payment.charge', { input, key, perform, performOptions: { attempts: 1 }, run: () => accept() }),
  command('mail.send', { input, key, perform, performOptions: { retryBaseMs: 86_400_000, retryMaxMs: 86_400_000 }, run: () => accept() }),
  command('seat.print', { input, key, retries: 0, perform, run: fail }),
]

const hold = command('seat.hold', {
  input: z.object({ command: z.string(), name: z.string().optional(), afterMs: z.number().optional() }),
  key: () => 'hall',
  run({ input: { command: wanted, ...options } }) {
    const next = sent.find(({ name }) => name === wanted)
    return accept(null, { send: [followUp(next, { seat: 'A17' }, options)] })
  },
})

export default defineApp({
  name: 'tickets',
  commands: [hold, ...sent],
  schedules: { sweep: { cron: '0 3 29 2 *', timezone: 'Europe/Berlin', command: sent[0], input: { seat: 'all' } } },
})
