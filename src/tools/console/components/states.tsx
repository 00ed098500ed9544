/** What a page shows instead of its data, or next to it: while loading, when there is nothing, and after an error. */
import type { ComponentChildren } from 'preact'
import type { Resource } from '../state/resource.ts'
import { Icon, type IconName } from './icon.tsx'

export type Tone = 'good' | 'warn' | 'bad' | 'info' | 'plain'

export function Notice({ tone, children }: { readonly tone: Tone; readonly children: ComponentChildren }) {
  return (
    <div class={`notice ${tone}`} role={tone === 'bad' ? 'alert' : 'status'}>
      <Icon name={tone === 'good' ? 'check' : tone === 'info' ? 'info' : 'alert'} />
      <div>{children}</div>
    </div>
  )
}

export function Empty({
  icon,
  title,
  children,
}: {
  readonly icon: IconName
  readonly title: string
  readonly children?: ComponentChildren
}) {
  return (
    <div class="empty">
      <Icon name={icon} />
      <strong>{title}</strong>
      {children !== undefined && <p>{children}</p>}
    </div>
  )
}

/** Shows the data of a resource. Data that could not be refreshed stays, below a notice that says so. */
export function Loaded<T>({ resource, children }: { readonly resource: Resource<T>; readonly children: (data: T) => ComponentChildren }) {
  const { data, error, reload } = resource
  return (
    <>
      {error !== null && (
        <div class="failure">
          <Notice tone="bad">
            {error.message} {data !== undefined && 'What you see may be out of date. '}
            <button type="button" class="link" onClick={reload}>
              Try again
            </button>
          </Notice>
        </div>
      )}
      {data !== undefined && children(data)}
      {data === undefined && error === null && (
        <div class="loading" role="status" aria-label="Loading">
          <i />
          <i />
          <i />
        </div>
      )}
    </>
  )
}
