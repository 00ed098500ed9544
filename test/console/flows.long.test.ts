/** Follows a flow and its rejected follow-ups in Chromium and on the command line, as an operator would. */
import Fastify from 'fastify'
import { expect, test } from 'vitest'
import { z } from 'zod'
import { signInLink } from '../../src/tools/cli/console/sign-in-link.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { headrace as plugin } from '../../src/edge/index.ts'
import { adminRoutes } from '../../src/edge/routes/admin.ts'
import { accept, command, defineApp, followUp, reject } from '../../src/entries/index.ts'
import { headrace } from '../cli/headrace.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { expectAccessible } from './accessibility.ts'
import { openTab, startBrowser } from './browser.ts'

const missing = serverMissing('chromium')
const token = 'a-token-of-some-length'
const polling = { timeout: 30_000 }
const hostile = '<img src=x onerror="document.title=1">\u001b[31m'

async function startAuction(dataDir = temporaryFolder()) {
  const input = z.object({ lot: z.string(), left: z.number().default(0) })
  const common = { input, key: ({ lot }: { lot: string }) => lot }
  const charge = command('payment.charge', {
    ...common,
    performOptions: { retryBaseMs: 600_000 },
    perform: () => Promise.reject(new Error('The payment provider responded with 503.')),
    run: () => accept(),
  })
  const credit = command('wallet.credit', { ...common, run: () => reject('wallet-closed', hostile) })
  const remind = command('lot.remind', {
    ...common,
    run: ({ input: { lot, left } }) =>
      accept(null, { send: () => [followUp(remind, { lot, left: left - 1 }, { afterMs: left > 0 ? 0 : 3_600_000 })] }),
  })
  const close = command('lot.close', {
    ...common,
    run: ({ input }) => accept(null, { send: [followUp(charge, input), followUp(credit, input)] }),
  })
  const bid = command('lot.bid', {
    ...common,
    run: ({ input }) => accept(null, { send: [followUp(close, input), followUp(remind, input)] }),
  })
  const app = defineApp({ name: 'auction', commands: [bid, close, charge, credit, remind], dataDir })
  const server = Fastify({ forceCloseConnections: true })
  afterTest(() => server.close())
  await server.register(plugin, { app })
  await server.register(adminRoutes, { link: app.link, token, prefix: '/admin' })
  await app.start()
  afterTest(() => app.stop())
  const url = await server.listen({ port: 0, host: '127.0.0.1' })
  return { app, dataDir, url, bid: (id: string, left: number) => app.submit(bid, { lot: 'lot-17', left }, { id }) }
}

test.skipIf(missing !== null)(
  `leads from a bid to its failing charge, and from the overview to a rejection${missing === null ? '' : ` (${missing})`}`,
  async () => {
    const [auction, browser] = await Promise.all([startAuction(), startBrowser()])
    afterTest(() => browser.close())
    await auction.bid('bid-1', 120)
    const { page, visit, faults } = await openTab(browser, await signInLink(auction))

    await visit('commands?ref=lot.bid/default/bid-1')
    await page.getByText('Showing 100 of 125 steps').waitFor()
    expect(await page.getByRole('alert').textContent()).toMatch(/A later step is failing: payment.charge. 1 attempt.*503.*1 other step/)
    expect(await page.getByRole('alert').getByRole('link').getAttribute('href')).toContain('scheduled?command=payment.charge')
    await expectAccessible(page)

    await visit('')
    await page.getByRole('link', { name: 'wallet.credit wallet-closed' }).click()
    await page.getByRole('row', { name: /wallet.credit lot.close .* lot-17 wallet-closed/ }).waitFor()
    await expectAccessible(page)
    await page.getByRole('link', { name: 'wallet.credit' }).click()
    await page.getByText(/Rejected with wallet-closed. <img/).waitFor()

    await auction.app.stop()
    const restarted = await openTab(browser, await signInLink(await startAuction(auction.dataDir)))
    await restarted.visit('commands?ref=lot.bid/default/bid-1')
    await restarted.page.getByText('their failures may be missing').waitFor()
    await restarted.page.getByText('A later step is failing').waitFor()
    expect(faults).toEqual([])
  },
)

test('headrace scheduled rejected lists the rejections with their senders, as plain text', async () => {
  const { url, bid } = await startAuction()
  const run = async (...args: string[]) => (await headrace(['scheduled', 'rejected', '--url', url, '--admin-token', token, ...args])).stdout
  expect(await run()).toContain('No follow-up was rejected')
  for (const id of ['bid-1', 'bid-2']) await bid(id, 0)

  await expect.poll(() => run('--limit', '1'), polling).toMatch(/2 rejections since .* Showing 1\./)
  const text = await run('--command', 'wallet.credit')
  expect(text).toMatch(/^wallet.credit +wallet-closed .*\n +detail +<img.*\\u001b\[31m\n/)
  expect(text).toMatch(/cause +lot.close at position \d+/)
  expect(text.split('\n').filter((line) => line.length > 80)).toEqual([])
  expect(await run('--code', 'other')).toContain('None matches.')
  const lines = (await run('--json')).trimEnd().split('\n')
  expect(lines.map((line) => JSON.parse(line) as unknown)).toMatchObject([{ key: 'lot-17' }, {}, { kinds: [{ count: 2 }] }])
})
