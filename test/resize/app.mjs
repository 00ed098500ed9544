/** The ledger as an app file. It declares no partitions. */
import { postgresQueue } from 'headrace/postgres'
import { ledger } from './ledger.ts'

const url = process.env['LEDGER_URL'] ?? ''
const queue = postgresQueue({ url: process.env['QUEUE_URL'] ?? url })

export default ledger(url, { events: { queue, topics: { deposits: {} } } }).app
