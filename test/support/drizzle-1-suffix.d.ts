declare module '*?drizzle-1'
