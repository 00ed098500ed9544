/** The entry point of the console. It shows the pages while the browser has a session, and the sign-in page otherwise. */
import { render } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { interruptedPlace, session, signIn } from './state/api.ts'
import { forgetAll } from './state/remembered.ts'
import { useStored } from './state/stored.ts'
import { Shell } from './shell.tsx'
import { SignIn } from './sign-in.tsx'
import { applyTheme } from './theme.ts'

/** Removes the ticket of `headrace console` from the address, and returns it. */
function takeTicket(): string | null {
  const ticket = /^#ticket=([\w.-]+)/.exec(location.hash)?.[1] ?? null
  if (ticket === null) return null
  history.replaceState(null, '', interruptedPlace.value || '#/')
  interruptedPlace.set(null)
  return ticket
}

function Console() {
  const hasSession = useStored(session) !== null
  const [ticket, setTicket] = useState(takeTicket)
  const [isLinkStale, setLinkStale] = useState(false)
  useEffect(() => {
    const onHashChange = (): void => setTicket((pending) => takeTicket() ?? pending)
    addEventListener('hashchange', onHashChange)
    return () => removeEventListener('hashchange', onHashChange)
  }, [])
  useEffect(() => {
    if (ticket === null) return
    const finish = (isStale: boolean): void => {
      setLinkStale(isStale)
      setTicket(null)
    }
    signIn(ticket).then(
      () => finish(false),
      () => finish(true),
    )
  }, [ticket])
  const hadSession = useRef(false)
  hadSession.current ||= hasSession
  if (ticket !== null) return null
  return hasSession ? <Shell /> : <SignIn isLinkStale={isLinkStale && !hadSession.current} hadSession={hadSession.current} />
}

applyTheme()
session.subscribe(() => session.value === null && forgetAll())
render(<Console />, document.body.appendChild(document.createElement('div')))
