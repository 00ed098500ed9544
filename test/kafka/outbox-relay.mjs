/** Runs a relay that publishes the outbox in a SQLite file to Kafka, until the process is killed. */
import { kafkaLog } from 'headrace/kafka'
import { outboxSchema, startOutboxRelay } from 'headrace/queue'
import { sqliteTransactions } from 'headrace/sqlite'

const [url, file, name] = process.argv.slice(2)
const { transact } = sqliteTransactions({ file, schema: outboxSchema.sqlite })
startOutboxRelay({ engine: kafkaLog({ url }), transact, name, batch: 10, leaseTtlMs: 200, onError: () => {} })
