/**
 * `npm run screenshots` regenerates the pictures of the console in docs/images. It needs Chromium, and takes 80 seconds,
 * because the charts must first fill with real traffic.
 *
 *   npm run screenshots -- FOLDER    writes every page into FOLDER instead: light and dark, wide and narrow
 */
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { signInLink } from '../../src/tools/cli/console/sign-in-link.ts'
import { openTab, screens, startBrowser, type Tab } from './browser.ts'
import { type Shop, skus, startShop } from './shop.ts'

const [folder] = process.argv.slice(2)
const trafficMs = 62_000

const pages: Readonly<Record<string, (tab: Tab) => Promise<unknown>>> = {
  overview: ({ visit }) => visit(''),
  commands: ({ visit }) => visit('commands'),
  attention: ({ visit }) => visit('attention'),
  async command({ page, visit }) {
    await visit('commands?status=failed&command=payment.charge')
    await page.locator('tbody a').first().click()
  },
  scheduled: ({ visit }) => visit('scheduled'),
  async api({ page, visit }) {
    await visit('api')
    await page.getByRole('button', { name: 'Send command' }).click()
  },
}

/** Sends orders in a wave, as at the opening of a sale, until the signal aborts. */
async function sendOrders({ app, buy, pay }: Shop, signal: AbortSignal): Promise<void> {
  const startedAt = performance.now()
  for (let order = 48_000, round = 0; !signal.aborted; round++) {
    const seconds = (performance.now() - startedAt) / 1_000
    const buyers = Math.round(14 + 3 * Math.sin(seconds / 2) + 70 * Math.exp(-(((seconds - 42) / 9) ** 2)))
    const orders = Array.from({ length: buyers }, () => {
      const sku = skus[Math.floor(((++order * 0.618) % 1) ** 2.5 * skus.length)] as string
      return app.submit(buy, { sku, quantity: order % 7 === 0 ? 6 : 1, shipping: 'standard' }, { id: `order-${order}` })
    })
    const payment = round % 400 === 0 && app.submit(pay, { order: `A-${2_000 + round / 40}` })
    await Promise.all([...orders, payment, sleep(10)])
  }
}

const [shop, browser] = await Promise.all([startShop(), startBrowser()])
const traffic = new AbortController()
const sending = sendOrders(shop, traffic.signal)

async function photograph(name: string, file: string, colorScheme: 'light' | 'dark', screen: keyof typeof screens): Promise<void> {
  const tab = await openTab(browser, await signInLink(shop), { colorScheme, viewport: screens[screen] })
  await pages[name]?.(tab)
  await tab.page.mouse.move(0, 0)
  await sleep(800)
  await tab.page.screenshot({ path: file, fullPage: folder !== undefined })
  await tab.page.context().close()
}

try {
  await sleep(trafficMs)
  if (folder === undefined) {
    await photograph('overview', 'docs/images/console-overview.png', 'light', 'wide')
    await photograph('overview', 'docs/images/console-overview-dark.png', 'dark', 'wide')
    await shop.causeProblems()
    await photograph('command', 'docs/images/console-command.png', 'dark', 'wide')
    await photograph('attention', 'docs/images/console-attention.png', 'light', 'wide')
  } else {
    mkdirSync(folder, { recursive: true })
    await shop.causeProblems()
    for (const name of Object.keys(pages))
      for (const screen of ['wide', 'narrow'] as const)
        for (const scheme of ['light', 'dark'] as const)
          await photograph(name, join(folder, `${name}-${screen}-${scheme}.png`), scheme, screen)
  }
} finally {
  traffic.abort()
  await sending
  await Promise.all([browser.close(), shop.close()])
}
