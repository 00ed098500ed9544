/** An app with one command that succeeds and one that becomes a dead letter. SHARD_URLS lists its shards, separated by spaces. */
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { z } from 'zod'

const bank = postgres('bank', { urls: process.env.SHARD_URLS.split(' ') })
const common = { input: z.object({ account: z.string() }), key: ({ account }) => account, databases: { bank } }

export default defineApp({
  name: 'bank',
  partitionBy: 'account',
  commands: [command('works', { ...common, run: () => accept() }), command('fails', { ...common, retries: 0, run: () => JSON.parse('{') })],
})
