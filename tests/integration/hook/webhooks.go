package hook

import (
	"encoding/json"
	"net/http"

	admissionv1 "k8s.io/api/admission/v1"
	authenticationv1 "k8s.io/api/authentication/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/admission"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authentication/request/bearertoken"
	"k8s.io/apiserver/pkg/authentication/request/union"
	"k8s.io/apiserver/pkg/authentication/token/tokenfile"
	genericserver "k8s.io/apiserver/pkg/server"
)

// webhookHandler serves a test's token file, authenticator and validating admission plugin to pintle.
func webhookHandler(config *genericserver.Config, tokenFile string) http.Handler {
	users := config.Authentication.Authenticator
	if tokenFile != "" {
		tokens, err := tokenfile.NewCSV(tokenFile)
		must(err)
		users = union.New(bearertoken.New(tokens), users)
	}

	mux := http.NewServeMux()
	mux.Handle("/authenticate", reviewHandler(func(request *http.Request, review *authenticationv1.TokenReview) {
		request.Header.Set("Authorization", "Bearer "+review.Spec.Token)
		review.Status = authenticate(users, request)
	}))
	mux.Handle("/validate", reviewHandler(func(request *http.Request, review *admissionv1.AdmissionReview) {
		r := review.Request
		attributes := admission.NewAttributesRecord(nil, nil, schema.GroupVersionKind(r.Kind), r.Namespace, r.Name,
			schema.GroupVersionResource(r.Resource), r.SubResource, admission.Operation(r.Operation), nil, false, nil)
		err := config.AdmissionControl.(admission.ValidationInterface).Validate(request.Context(), attributes, nil)
		review.Response = &admissionv1.AdmissionResponse{UID: r.UID, Allowed: err == nil}
		if err != nil {
			review.Response.Result = &metav1.Status{Message: err.Error()}
		}
	}))
	return mux
}

func authenticate(users authenticator.Request, request *http.Request) authenticationv1.TokenReviewStatus {
	response, ok, err := users.AuthenticateRequest(request)
	if !ok || err != nil {
		return authenticationv1.TokenReviewStatus{}
	}

	extra := map[string]authenticationv1.ExtraValue{}
	for key, values := range response.User.GetExtra() {
		extra[key] = values
	}
	user := authenticationv1.UserInfo{Username: response.User.GetName(), UID: response.User.GetUID(), Groups: response.User.GetGroups(), Extra: extra}
	return authenticationv1.TokenReviewStatus{Authenticated: true, User: user}
}

func reviewHandler[Review any](decide func(*http.Request, *Review)) http.HandlerFunc {
	return func(response http.ResponseWriter, request *http.Request) {
		var review Review
		if err := json.NewDecoder(request.Body).Decode(&review); err != nil {
			http.Error(response, err.Error(), http.StatusBadRequest)
			return
		}
		decide(request, &review)
		response.Header().Set("Content-Type", "application/json")
		json.NewEncoder(response).Encode(review)
	}
}
