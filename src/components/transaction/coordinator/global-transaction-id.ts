/**
 * Creates and parses global transaction ids (gids).
 *
 *   shop_n1_1zk3f9q2x_04ht2b_2s
 *   │    │  │         │      └ number: rises with each transaction of this incarnation, in base 36
 *   │    │  │         └ home: a digest of the name of the store that holds the decision
 *   │    │  └ incarnation: identifies one coordinator instance; the optional epoch in base 36, then 8 random characters
 *   │    └ node
 *   └ deployment
 *
 * Invariants:
 * - A gid is never generated twice, because each coordinator has a new incarnation.
 * - No part contains an underscore, so the prefix of one deployment never matches the gids of another deployment.
 * - The gid itself identifies the home that stores its decision. If configuration determined the home, recovery could
 *   run with a different home than the coordinator did. Recovery would find no decision there, decide 'abort', and roll
 *   back half of a committed transaction. If recovery does not know the home of a gid, it makes no decision and reports
 *   the gid.
 */
import { randomInt } from 'node:crypto'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { gidPattern } from '../../../databases/participant-contract.ts'
import { nameTag } from '../../../std/hash.ts'

const deploymentPattern = /^[a-z][a-z0-9]{0,11}$/
const nodePattern = /^[a-z0-9]{1,10}$/
const partsPattern = /^([a-z][a-z0-9]{0,11})_([a-z0-9]{1,10})_([a-z0-9]{8,19})_([a-z0-9]{6})_([a-z0-9]{1,8})$/
const randomLength = 8
const numberMax = 36 ** 8 - 1
const blockSize = 36 ** 4
/**
 * A coordinator remembers this many of its own incarnations. It starts a new one only after another process has
 * declared it dead, or when its sequence numbers run out.
 */
const incarnationsMax = 16

export interface GidParts {
  readonly deployment: string
  readonly node: string
  readonly incarnation: string
  /** Null if the coordinator was created without an epoch. */
  readonly epoch: number | null
  /** The digest from `homeTag` or `registeredHomeTag`. */
  readonly home: string
  readonly number: number
}

/** Stands for the home if no database can store decisions. Such a transaction writes to at most one database. */
export const noHomeTag = 'nohome'

/** Returns the six-character digest that identifies a decision log in a gid. */
export function homeTag(name: string): string {
  return nameTag(name)
}

/**
 * Returns the digest that replaces `homeTag` in a gid that has a registration (`registrations.ts`). Releases that do
 * not check the registration do not know this digest, so they never decide such a transaction.
 */
export const registeredHomeTag = (name: string): string => nameTag(`${name}/registered`)

/** Returns the part that all gids of a block share (`registrations.ts`). */
export const blockOf = (gid: string): string => gid.replace(/[a-z0-9]{1,4}$/, '')

export function checkDeployment(deployment: unknown): asserts deployment is string {
  if (typeof deployment === 'string' && deploymentPattern.test(deployment)) return
  throw new HeadraceError('option-invalid', `deployment must be 1 to 12 lower-case letters and digits, and start with a letter.`, {
    details: { option: 'deployment' },
  })
}

export function checkNode(node: unknown): asserts node is string {
  if (typeof node === 'string' && nodePattern.test(node)) return
  throw new HeadraceError('option-invalid', `node must be 1 to 10 lower-case letters and digits.`, { details: { option: 'node' } })
}

export function gidPrefix(deployment: string): string {
  return `${deployment}_`
}

/** Returns null if the text is not a gid. */
export function parseGid(gid: string): GidParts | null {
  const match = partsPattern.exec(gid)
  if (match === null) return null
  const [, deployment = '', node = '', incarnation = '', home = '', number = ''] = match
  const epoch = incarnation.slice(0, -randomLength)
  return { deployment, node, incarnation, epoch: epoch === '' ? null : parseInt(epoch, 36), home, number: parseInt(number, 36) }
}

/** Home records under this gid that an incarnation is retired. Its number is 0, which no transaction uses. */
export function retirementGid({ deployment, node, incarnation, home }: GidParts): string {
  return `${deployment}_${node}_${incarnation}_${home}_0`
}

export interface GidSourceOptions {
  readonly deployment: string
  readonly node: string
  readonly epoch?: number | undefined
  /**
   * Returns a random integer from 0 up to, but not including, `bound`. Different processes must not produce the same
   * sequence. Default: `randomInt` from node:crypto.
   */
  readonly randomInt?: (bound: number) => number
}

export class GidSource {
  readonly #options: GidSourceOptions
  readonly #incarnations: string[] = []
  #sequence = 0

  constructor(options: GidSourceOptions) {
    this.#options = options
    this.renew()
  }

  get incarnation(): string {
    return this.#incarnations[0] as string
  }

  next(home: string): string {
    if (this.#sequence >= numberMax) this.renew()
    this.#sequence += 1
    const gid = this.#format(home, this.#sequence)
    if (!gidPattern.test(gid)) throw new HeadraceError('internal', `'${gid}' is not a gid.`)
    return gid
  }

  /** Returns a gid of the block in which the next gid will be, or of the block after that one. */
  peek(home: string, blocksAhead: 0 | 1): string {
    return this.#format(home, this.#sequence + 1 + blocksAhead * blockSize)
  }

  #format(home: string, number: number): string {
    return `${this.#options.deployment}_${this.#options.node}_${this.incarnation}_${home}_${number.toString(36)}`
  }

  /** Skips the remaining numbers of the block in which the next gid would be. */
  endBlock(): void {
    this.#sequence += blockSize - ((this.#sequence + 1) % blockSize)
  }

  isOwn({ node, incarnation }: GidParts): boolean {
    return node === this.#options.node && this.#incarnations.includes(incarnation)
  }

  /** Starts a new incarnation, whose numbers restart. */
  renew(): void {
    const draw = this.#options.randomInt ?? randomInt
    const random = Array.from({ length: randomLength }, () => draw(36).toString(36)).join('')
    this.#incarnations.unshift(`${this.#options.epoch === undefined ? '' : this.#options.epoch.toString(36)}${random}`)
    this.#incarnations.length = Math.min(this.#incarnations.length, incarnationsMax)
    this.#sequence = 0
  }
}
