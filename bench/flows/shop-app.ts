/** The shop of the distance benchmark, with the addition of timers, a schedule and a command that has `perform`. */
import { accept, command, defineApp, followUp } from 'headrace'
import { z } from 'zod'
import { orderInput } from '../distance/inputs.ts'
import { withDatabases, withDecide, withTables } from '../distance/shop-app.ts'

const orderLater = command('order.later', {
  input: z.object({ at: z.int(), orders: z.array(orderInput) }),
  key: ({ at }) => String(at),
  run: ({ id, input: { at, orders } }) =>
    accept(null, { send: orders.map((order, index) => followUp(withTables, order, { at, name: `${id}:${index}` })) }),
})

const report = command('sales.report', { input: z.object({}), key: () => 'report', perform: () => null, run: () => accept() })

export default defineApp({
  name: 'shop',
  commands: [withTables, withDecide, withDatabases, orderLater, report],
  schedules: { report: { cron: '* * * * *', command: report, input: {} } },
})
