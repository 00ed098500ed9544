/** The current page and its parameters are in the fragment of the address, such as `#/commands?status=failed`. */
import { useEffect, useState } from 'preact/hooks'
import { type Parameters, withParameters } from './api.ts'

export interface Route {
  readonly page: string
  readonly parameters: Readonly<Partial<Record<string, string>>>
}

export const linkTo = (page: string, parameters: Parameters = {}): string => `#/${withParameters(page, parameters)}`
export const linkToCommand = (ref: string): string => linkTo('commands', { ref })

/** Changes the parameters of a page without a new entry in the browser's history. */
export const replaceRoute = (page: string, parameters: Parameters): void => location.replace(linkTo(page, parameters))

export function useRoute(): Route {
  const [, setHash] = useState(location.hash)
  useEffect(() => {
    const onChange = (): void => setHash(location.hash)
    addEventListener('hashchange', onChange)
    return () => removeEventListener('hashchange', onChange)
  }, [])
  const [, page = '', search = ''] = /^#\/([^?]*)\??(.*)$/.exec(location.hash) ?? []
  return { page, parameters: Object.fromEntries(new URLSearchParams(search)) }
}
