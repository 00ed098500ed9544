/** The deprecated API with which a cache loader reports the version of the value that it loaded. */
import { Cached } from '../../components/cache/loading/load-context.ts'
import { checkLoadMetadata } from '../../components/cache/options.ts'

/** @deprecated Use `Cached`. */
export class Versioned<T> extends Cached<T> {
  readonly version: number

  constructor(value: T, version: number) {
    super(value, checkLoadMetadata({ version }))
    this.version = version
  }
}

/** @deprecated Use `cached(value, { version })`. */
export function versioned<T>(value: T, version: number): Versioned<T> {
  return new Versioned(value, version)
}
