/**
 * A wallet for each user. Money is always sent from the caller's wallet. No input
 * names the sender, so a user cannot spend another user's money.
 *
 *   export SECRET=$(openssl rand -hex 32)
 *   npx headrace start examples/wallet/app.ts
 *
 * Amounts are whole cents.
 */
import { createHmac, timingSafeEqual } from 'node:crypto'
import { accept, command, defineApp, type IdentifyOptions, query, reject, table } from 'headrace'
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
  key: ({ to }) => to,
  tables: { wallets },
  invalidates: ({ to }) => [`wallet:${to}`],
  run({ input: { to, cents }, tables: { wallets } }) {
    // This creates the wallet, or adds to its balance if the wallet exists.
    wallets.upsert({ owner: to, cents }, { add: ['cents'] })
    return accept()
  },
})

export const send = command('money.send', {
  summary: 'Send money from your wallet to another.',
  input: transfer,
  caller: anybody,
  key: (_transfer, { caller }) => caller.id,
  tables: { wallets },
  invalidates: ({ to }, { caller }) => [`wallet:${to}`, `wallet:${caller.id}`],
  async run({ input: { to, cents }, caller, tables: { wallets } }) {
    const [sender, recipient] = await Promise.all([wallets.get(caller.id), wallets.get(to)])
    if (recipient === null || to === caller.id) return reject('no-such-wallet')
    const balance = sender?.cents ?? 0
    if (balance < cents) return reject('insufficient-funds', `You have ${balance}.`)

    wallets.add(caller.id, { cents: -cents })
    wallets.add(to, { cents })
    return accept({ left: balance - cents })
  },
})

export const left = query('money.left', {
  summary: 'What is in your wallet.',
  input: z.object({}),
  caller: anybody,
  // The cache key contains the caller's id, so a user never gets another user's cached result.
  key: (_input, { caller }) => `wallet:${caller.id}`,
  tables: { wallets },
  async load(_input, { wallets }, { caller }) {
    const wallet = await wallets.get(caller.id)
    return { cents: wallet?.cents ?? 0 }
  },
})

export default defineApp({ name: 'wallet', identify, commands: [payIn, send], queries: [left] })
