/** `src/node` or `dist/node`, as an absolute path. */
export const here: string
