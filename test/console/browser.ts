/** Starts the installed Chromium, and opens a console in it. */
import { type Browser, type BrowserContextOptions, chromium, type LaunchOptions, type Page } from 'playwright-core'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'

export const screens = { wide: { width: 1_440, height: 900 }, narrow: { width: 390, height: 844 } }

export function startBrowser(options: LaunchOptions = {}): Promise<Browser> {
  return chromium.launch({
    ...options,
    executablePath: programPath('chromium'),
    args: [
      '--disable-gpu',
      '--disable-quic',
      '--no-first-run',
      '--disable-background-networking',
      '--disable-component-update',
      '--disable-sync',
    ],
  })
}

export interface Tab {
  readonly page: Page
  /** Uncaught errors, violations of the content security policy, and requests to other origins. */
  readonly faults: string[]
  /** Goes to a page of the console, such as `commands?status=failed`. */
  visit(route: string): Promise<void>
}

/** Opens the link in a browser profile of its own. */
export async function openTab(browser: Browser, link: string, options: BrowserContextOptions = {}): Promise<Tab> {
  const context = await browser.newContext({ viewport: screens.wide, timezoneId: 'UTC', ...options })
  const page = await context.newPage()
  page.setDefaultTimeout(60_000)
  const faults: string[] = []
  page.on('pageerror', (error) => faults.push(error.message))
  page.on('console', (message) => /Content Security|Trusted/i.test(message.text()) && faults.push(message.text()))
  page.on('request', (request) => new URL(request.url()).origin !== new URL(link).origin && faults.push(request.url()))
  await page.goto(link)
  await page.locator('main').waitFor()
  return { page, faults, visit: async (route) => void (await page.goto(`${link.replace(/#.*/, '')}#/${route}`)) }
}
