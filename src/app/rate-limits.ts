/** The rate limit options of an app or of a single command. The owner enforces the limits in `owner/admission/rate-limiter.ts`. */
import { checkNames, checkInteger } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'

/** Allows `commands` commands per `seconds` seconds, in one burst or spread over that time. */
export interface Rate {
  readonly commands: number
  readonly seconds: number
}

export interface Rates {
  /** The rate limit that applies to each tenant. */
  readonly tenant?: Rate | undefined
  /** The rate limit that applies to each command key. */
  readonly key?: Rate | undefined
}

const commandsMax = 1_000_000
const secondsMax = 86_400

/** Throws 'option-unknown' or 'option-invalid'. */
export function checkRates(owner: string, rates: Rates | undefined): void {
  if (rates === undefined) return
  const example = `{ tenant: { commands: 100, seconds: 1 } }`
  const refuse = (what: string): never => {
    throw new HeadraceError('option-invalid', `${what} must be an object, such as ${example}.`)
  }
  if (typeof rates !== 'object' || rates === null) refuse(`rates of ${owner}`)
  checkNames(`rates of ${owner}`, rates, ['tenant', 'key'])
  for (const [name, rate] of Object.entries(rates) as [string, Rate | undefined][]) {
    if (rate === undefined) continue
    const label = `rates.${name} of ${owner}`
    if (typeof rate !== 'object' || rate === null) refuse(label)
    checkNames(label, rate, ['commands', 'seconds'])
    checkInteger(`commands in ${label}`, rate.commands, 1, commandsMax)
    checkInteger(`seconds in ${label}`, rate.seconds, 1, secondsMax)
  }
}
