package api

// Routes returns the method and path of every route.
func Routes() (all []string) {
	for _, rt := range routes {
		all = append(all, rt.method+" "+rt.path)
	}
	return all
}
