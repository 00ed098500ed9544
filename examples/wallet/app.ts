/**
 * A wallet for everybody. Who is calling decides whose money moves: no input
 * names the sender, so nobody can spend for somebody else.
 *
 *   export SECRET=$(openssl rand -hex 32)
 *   npx headrace start examples/wallet/app.ts
 *
 * Amounts are whole cents.
 */
import { createHmac, timingSafeEqual } from 'node:crypto'
import { accept, command, defineApp, type IdentifyOptions, query, reject } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

// Whoever knows the secret can be the bank, so it has no default.
const secret = process.env['SECRET'] ?? ''
if (secret.length < 32) throw new Error('SECRET must have at least 32 characters: export SECRET=$(openssl rand -hex 32)')

/** A token is a name with a signature that only this app can make. Yours may be a JSON Web Token, or the cookie of a session. */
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

const wallets = sqlite('wallets', {
  schema: 'create table if not exists wallet (owner text primary key not null, cents integer not null check (cents >= 0))',
})

const transfer = z.object({ to: z.string().regex(/^\w{1,64}$/), cents: z.int().positive().max(1_000_000_000) })

/** Pays money in. Only the bank may: everybody else gets 403. */
export const payIn = command('money.pay-in', {
  summary: 'Pay money into a wallet. For the bank.',
  input: transfer,
  caller: bank,
  key: ({ to }) => to,
  databases: { wallets },
  invalidates: ({ to }) => [`wallet:${to}`],
  async run({ input: { to, cents }, databases: { wallets } }) {
    await wallets.upsertMany('wallet', 'owner', [{ owner: to, cents }], { add: ['cents'] })
    return accept()
  },
})

/** Sends money of the caller to somebody else. */
export const send = command('money.send', {
  summary: 'Send money from your wallet to another.',
  input: transfer,
  caller: anybody,
  key: (_transfer, { caller }) => caller.id,
  databases: { wallets },
  invalidates: ({ to }, { caller }) => [`wallet:${to}`, `wallet:${caller.id}`],
  async run({ input: { to, cents }, caller, databases: { wallets } }) {
    const rows = await wallets.selectIn<{ owner: string; cents: number }>('wallet', 'owner', [caller.id, to])
    const own = rows.find(({ owner }) => owner === caller.id)?.cents ?? 0
    if (to === caller.id || !rows.some(({ owner }) => owner === to)) return reject('no-such-wallet')
    if (own < cents) return reject('insufficient-funds', `You have ${own}.`)
    await wallets.addMany('wallet', 'owner', [
      { owner: caller.id, cents: -cents },
      { owner: to, cents },
    ])
    return accept({ left: own - cents })
  },
})

/** What the caller has. Answers are cached, for each caller alone, since the key is made of the caller. */
export const left = query('money.left', {
  summary: 'What is in your wallet.',
  input: z.object({}),
  caller: anybody,
  key: (_input, { caller }) => `wallet:${caller.id}`,
  databases: { wallets },
  async load(_input, { wallets }, { caller }) {
    const [row] = await wallets.selectIn<{ cents: number }>('wallet', 'owner', [caller.id])
    return { cents: row?.cents ?? 0 }
  },
})

export default defineApp({ name: 'wallet', identify, commands: [payIn, send], queries: [left] })
