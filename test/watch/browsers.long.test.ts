/** Opens the pages of the examples in two Chromium browsers, through nginx as `headrace balance` configures it. */
import { join } from 'node:path'
import type { Browser, Page } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { startNginx } from '../../src/balance/nginx/engine.ts'
import { serverMissing } from '../../src/dev-servers/binaries.ts'
import { freePort } from '../../src/std/net/free-port.ts'
import { spawnHeadrace } from '../cli/headrace.ts'
import { expectAccessible } from '../console/accessibility.ts'
import { openTab, screens, startBrowser } from '../console/browser.ts'
import { skipSuffix } from '../crash/disk.ts'
import { root } from '../structure/tree.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'

const missing = serverMissing('chromium') ?? serverMissing('nginx')
const host = '127.0.0.1'

/** Runs the command from the example's README, and puts nginx in front of the server. */
async function startExample(name: string) {
  const [port, nginxPort, servicesPort] = [await freePort(), await freePort(), await freePort()]
  const environment = { HEADRACE_PORT: `${port}`, SERVICES_PORT: `${servicesPort}`, SERVICES_URL: `http://${host}:${servicesPort}` }
  const cwd = temporaryFolder()
  const start = async () => {
    const server = spawnHeadrace(['run', join(root, 'examples', name, 'server.ts')], { environment, cwd })
    const stop = () => {
      server.child.kill()
      return server.ended
    }
    afterTest(stop)
    await server.line(/^Open http/)
    return stop
  }
  const stop = await start()
  const settings = { name, algorithm: 'least-connections', headerBytesMax: 16_384 } as const
  const nginx = await startNginx(settings, { host, port: nginxPort }, [{ host, port, acceptsRequests: true, weight: 1 }])
  afterTest(() => nginx.close())

  /** Keeps the server down until nginx has refused a reconnection of this page. */
  async function restart(page: Page): Promise<void> {
    const [, { code }] = await Promise.all([
      page.waitForResponse((response) => response.url().includes('/queries/') && 'content-length' in response.headers()),
      stop(),
    ])
    expect(code).toBe(0)
    await start()
  }
  return { url: `http://${host}:${nginxPort}`, restart }
}

describe.skipIf(missing !== null)(`two browsers behind nginx${skipSuffix(missing)}`, () => {
  let browsers: [Browser, Browser]
  beforeAll(async () => {
    browsers = await Promise.all([startBrowser(), startBrowser()])
  })
  afterAll(() => Promise.all(browsers.map((browser) => browser.close())))

  async function openBoth(url: string) {
    const [ann, bob] = await Promise.all([
      openTab(browsers[0], `${url}?user=ann`),
      openTab(browsers[1], `${url}?user=bob`, { colorScheme: 'dark', viewport: screens.narrow }),
    ])
    afterTest(() => Promise.all([ann, bob].map(({ page }) => page.context().close())))
    onTestFinished(() => expect([...ann.faults, ...bob.faults]).toEqual([]))
    return { ann: ann.page, bob: bob.page }
  }

  test("see each other's seats with an EventSource, also after a restart", async () => {
    const { url, restart } = await startExample('tickets')
    const { ann, bob } = await openBoth(`${url}/seats/`)
    const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true })

    await button(bob, 'Seat 20, free').focus()
    await button(ann, 'Seat 12, free').click()
    await button(bob, 'Seat 12, held, ann').waitFor()
    await button(ann, 'Pay').click()
    await button(bob, 'Seat 12, sold, ann').waitFor()
    await button(ann, 'Seat 13, free').click()
    await ann.getByRole('alert').getByText('You already have a ticket').waitFor()

    await restart(ann)
    await bob.getByText('Live').waitFor()
    await bob.keyboard.press('Enter')
    await button(ann, 'Seat 20, held, bob').waitFor()
    for (const page of [ann, bob]) await expectAccessible(page)
  })

  test("see each other's messages as text with watch, also after a restart", async () => {
    const { url, restart } = await startExample('chat')
    const { ann, bob } = await openBoth(`${url}/chat/`)
    const messages = (page: Page) => page.getByRole('log').locator('p').allInnerTexts()
    const say = async (page: Page, text: string): Promise<void> => {
      await page.getByRole('textbox').fill(text)
      await page.getByRole('button', { name: 'Send' }).click()
    }
    const markup = `<img src=x onerror="document.title=1"><b>${'ü'.repeat(200)}</b>`

    await say(ann, markup)
    await expect.poll(() => messages(bob)).toEqual([`ann\n${markup}`])

    await restart(ann)
    await say(bob, 'Still here.')
    for (const page of [ann, bob]) {
      await expect.poll(() => messages(page)).toEqual([`ann\n${markup}`, 'bob\nStill here.'])
      await expectAccessible(page)
    }
    for (const path of ['index.js', 'client/..%2Findex.js', 'client/none.js'])
      expect((await fetch(`${url}/headrace/${path}`)).status).toBe(404)
  })
})
