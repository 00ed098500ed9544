/** An app whose number of partitions is fixed. It has shards if `SHARDS` lists their URLs, and otherwise SQLite files. */
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const urls = process.env['SHARDS']?.split(' ')
const store = urls === undefined ? sqlite('store') : postgres('store', { urls })
const touch = command('touch', { input: z.object({}), key: () => 'key', databases: { store }, run: async () => accept(null) })

export default defineApp({ name: 'fixed', commands: [touch], partitions: 2, partitionBy: 'tenant' })
