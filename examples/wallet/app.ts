/**
 * A wallet for each user. Money is always sent from the caller's wallet. No input
 * names the sender, so a user cannot spend another user's money.
 *
 * The wallets are divided between two partitions, each with its own SQLite file. A
 * transfer takes the money in one partition, and a follow-up adds it in the other.
 *
 *   export SECRET=$(openssl rand -hex 32)
 *   npx headrace start examples/wallet/app.ts
 *
 * Amounts are whole cents.
 */
import { createHmac, timingSafeEqual } from 'node:crypto'
import { accept, command, defineApp, followUp, type IdentifyOptions, query, reject, table } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

// Anyone who knows the secret can act as the bank, so the secret has no default.
const secret = process.env['SECRET'] ?? ''
if (secret.length < 32) throw new Error('SECRET must have at least 32 characters: export SECRET=$(openssl rand -hex 32)')

/** A token is a user's name and its signature. Your app might use a JSON Web Token or a session cookie instead. */
export const tokenFor = (user: string): string => `${user}.${createHmac('sha256', secret).update(user).digest('base64url')}`

const identify: IdentifyOptions = {
  headers: ['authorization'],
  check({ headers: { authorization = '' } }) {
    const [, token = '', user = ''] = /^Bearer ((\w{1,64})\.[\w-]{43})$/.exec(authorization) ?? []
    if (user === '' || !timingSafeEqual(Buffer.from(token), Buffer.from(tokenFor(user)))) return null
    return { tenant: user, caller: { id: user, role: user === 'bank' ? 'bank' : 'customer' } }
  },
}

const anybody = z.object({ id: z.string() })
const bank = z.object({ id: z.string(), role: z.literal('bank') })

const database = sqlite('wallets', {
  schema: 'create table if not exists wallet (owner text primary key not null, cents integer not null check (cents >= 0))',
})

type Wallet = { owner: string; cents: number }

const wallets = table<Wallet>(database, 'wallet').key('owner')

const transfer = z.object({ to: z.string().regex(/^\w{1,64}$/), cents: z.int().positive().max(1_000_000_000) })

export const payIn = command('money.pay-in', {
  summary: 'Pay money into a wallet. For the bank.',
  input: transfer,
  // Any other caller gets a 403 response.
  caller: bank,
  partitionBy: 'to',
  key: ({ to }) => to,
  tables: { wallets },
  run({ input: { to, cents }, tables: { wallets } }) {
    // This creates the wallet, or adds to its balance if the wallet exists.
    wallets.upsert({ owner: to, cents }, { add: ['cents'] })
    return accept()
  },
})

export const send = command('money.send', {
  summary: 'Send money from your wallet to another. If that wallet does not exist, the money comes back.',
  input: transfer,
  caller: anybody,
  key: (_transfer, { caller }) => caller.id,
  tables: { wallets },
  async run({ input: { to, cents }, caller, tables: { wallets } }) {
    const balance = (await wallets.get(caller.id))?.cents ?? 0
    if (balance < cents) return reject('insufficient-funds', `You have ${balance}.`)

    wallets.add(caller.id, { cents: -cents })
    // The follow-up is committed with the debit, and is applied once in the recipient's partition.
    return accept({ left: balance - cents }, { send: [followUp(receive, { to, cents })] })
  },
})

const receive = command('money.receive', {
  internal: true,
  input: transfer,
  // A follow-up keeps the tenant of its sender, so only its input can select the recipient's partition.
  partitionBy: 'to',
  key: ({ to }) => to,
  tables: { wallets },
  async run({ input: { to, cents }, tables: { wallets } }) {
    // A rejection cannot send a follow-up, so the command accepts in order to send the money back.
    if ((await wallets.get(to)) === null) return accept({ received: false }, { send: [followUp(refund, { cents })] })
    wallets.add(to, { cents })
    return accept({ received: true })
  },
})

// The tenant and the caller are still those of the sender, so this command runs in the sender's partition.
const refund = command('money.refund', {
  internal: true,
  input: transfer.pick({ cents: true }),
  caller: anybody,
  key: (_refund, { caller }) => caller.id,
  tables: { wallets },
  run({ input: { cents }, caller, tables: { wallets } }) {
    wallets.add(caller.id, { cents })
    return accept()
  },
})

export const left = query('money.left', {
  summary: 'What is in your wallet.',
  input: z.object({}),
  caller: anybody,
  tables: { wallets },
  // Each caller has a separate cached result.
  live: true,
  async load(_input, { wallets }, { caller }) {
    const wallet = await wallets.get(caller.id)
    return { cents: wallet?.cents ?? 0 }
  },
})

export default defineApp({
  name: 'wallet',
  identify,
  commands: [payIn, send, receive, refund],
  queries: [left],
  partitions: 2,
  // The tenant is the user's name, so 'tenant' and 'to' select the same partition for the same wallet.
  partitionBy: 'tenant',
})
